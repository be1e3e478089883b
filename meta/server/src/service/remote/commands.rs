//! Runs each command of a remote session once, and starts commands in the order of their numbers.
//!
//! Every copy of a request must get the same answer, because a client deletes the stripes of a refused command.
//! The replicated reply table answers commands that earlier leaders applied. It is consulted before any admission check.
//! The table here also remembers this leader's refusals, which never reach the log.

use crate::service::core::Core;
use crate::service::sessions::session::{Number, Session};
use holdfast_meta_client::remote::wire::Sequence;
use holdfast_meta_core::limits::REPLIES_MAX;
use holdfast_meta_core::stored_reply;
use holdfast_objstore_base::request;
use holdfast_objstore_base::told::Told;
use holdfast_objstore_proto::caller::Actors;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Reply};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Keeps the state machine's arithmetic on sequence numbers far from overflow.
const SEQ_MAX: u64 = 1 << 62;

type Outcome = Arc<Told<Option<MetaResult<Reply>>>>;

#[derive(Default)]
pub(super) struct Commands(Told<Table>);

#[derive(Default)]
struct Table {
    acked: u64,
    started: BTreeMap<u64, Outcome>,
}

impl Commands {
    /// The highest number that has reached this leader.
    pub fn last(&self) -> u64 {
        self.0.look(|table| table.started.last_key_value().map_or(table.acked, |(seq, _)| *seq))
    }

    /// Cancel-safe: a command that has started runs to its end.
    pub async fn run_once(
        &self,
        core: &Arc<Core>,
        session: &Arc<Session>,
        sequence: Sequence,
        command: Command,
        actors: Actors,
    ) -> MetaResult<Reply> {
        let Sequence { seq, acked, after } = sequence;
        if acked >= seq || after >= seq || seq - acked > REPLIES_MAX || seq > SEQ_MAX {
            return Err(MetaError::Invalid(format!("invalid sequence numbers {sequence:?}")));
        }

        self.0.until(|table| (after <= table.acked.max(acked) || table.started.contains_key(&after)).then_some(())).await;

        let outcome = self.0.tell(|table| {
            table.acked = table.acked.max(acked);
            table.started = table.started.split_off(&(table.acked + 1));
            if seq <= table.acked {
                return Err(MetaError::OutcomeUnknown("a late copy of an acknowledged command".into()));
            }
            // `NotLeader` means that the read lease had lapsed. The client was told to resend, so the command may still run.
            if let Some(earlier) = table.started.get(&seq).filter(|outcome| outcome.get() != Some(Err(MetaError::NotLeader))) {
                return Ok(earlier.clone());
            }

            let outcome = Outcome::default();
            table.started.insert(seq, outcome.clone());

            // A mount's commands start in order, on one thread. Those of a gateway are independent. So is a Publish, because its
            // mount changes neither the data nor the attributes of that file until the reply.
            let is_ordered = session.caching && !matches!(command, Command::Publish(_));
            let (work, done) = (execute(core.clone(), session.clone(), Number { seq, acked }, command, actors), outcome.clone());
            let runtime = if is_ordered { core.runtime.clone() } else { tokio::runtime::Handle::current() };
            runtime.spawn(request::inherit(async move {
                let result = work.await;
                done.tell(|outcome| *outcome = Some(result));
            }));
            Ok(outcome)
        })?;

        outcome.until(Option::clone).await
    }
}

async fn execute(core: Arc<Core>, session: Arc<Session>, number: Number, command: Command, actors: Actors) -> MetaResult<Reply> {
    match core.view_applied(|kv| stored_reply(kv, session.id, number.seq).map(Ok))? {
        Some(Reply::Error(error)) => Err(error),
        Some(reply) => Ok(reply),
        // Only the leader's own worker runs lifecycle rules, because the command says how long a day is.
        None if matches!(command, Command::Expire(_)) => Err(MetaError::NotPermitted),
        None => {
            core.check_command(&session, &command)?;
            core.submit(session, command, actors, Some(number)).await
        }
    }
}
