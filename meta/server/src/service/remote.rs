//! The server side of the `Lease` and `Meta` protocols. `docs/dev/formats/sessions.md` describes them.

mod allowances;
mod calls;
mod commands;
mod credits;
mod displace;
mod leases;
mod lingering;
mod marks;
mod recalls;
mod relay;

pub(crate) use allowances::{InlineAllowances, Room};
pub(crate) use credits::Credits;
pub(crate) use leases::Lease;
pub(crate) use lingering::loss_of;
pub(crate) use relay::Relay;

use super::core::Core;
use super::member::replica::Role;
use bytes::Bytes;
use holdfast_meta_client::remote::wire::{Call, LONG_POLL_WAIT, LeaseRequest, MetaRequest, POLL_WAIT, Polled};
use holdfast_meta_client::timed::{Timed, is_failure};
use holdfast_objstore_base::told::Told;
use holdfast_objstore_base::{BoxFuture, request};
use holdfast_objstore_proto::meta::{MetaError, MetaResult};
use holdfast_objstore_rpc::{Error, Handler, Message, Network, Peer, Service};
use serde::Serialize;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;

/// The longest time that a client can make the leader hold a call.
const WAIT_MAX: Duration = Duration::from_secs(30);

pub(crate) fn serve(network: &dyn Network, role: &Arc<Told<Role>>) {
    for service in [Service::Lease, Service::Meta] {
        network.serve(service, Arc::new(Server { role: role.clone(), service }));
    }
}

struct Server {
    role: Arc<Told<Role>>,
    service: Service,
}

impl Handler for Server {
    fn handle(&self, peer: Peer, request: Message) -> BoxFuture<'_, Result<Message, Error>> {
        Box::pin(async move {
            let Some(leader) = self.role.get().service() else { return encode(&Err::<(), _>(MetaError::NotLeader)) };
            let malformed = |error: Error| Error::Refused(error.to_string());
            let answer = match self.service {
                Service::Lease => answer_lease(&leader.core, peer, request.value().map_err(malformed)?).await,
                _ => route_meta(&leader.core, peer, request.value().map_err(malformed)?).await,
            };
            answer.or_else(|error| {
                // The next leader can answer what this one could not.
                let resend = matches!(error, MetaError::Failed(_) | MetaError::OutcomeUnknown(_));
                encode(&Err::<(), _>(if resend { MetaError::NotLeader } else { error }))
            })
        })
    }
}

fn encode<T: Serialize>(reply: &MetaResult<T>) -> Result<Message, Error> {
    Message::new(reply, Bytes::new())
}

fn success(value: impl Serialize) -> MetaResult<Message> {
    encode(&Ok(value)).map_err(|e| MetaError::Failed(e.to_string()))
}

async fn answer_lease(core: &Arc<Core>, peer: Peer, request: LeaseRequest) -> MetaResult<Message> {
    // A lease that a replaced leader renewed would outlast its successor's grace period.
    core.confirm().await?;
    match request {
        LeaseRequest::Probe => success(core.tenure()?),
        LeaseRequest::Open { client, nonce, caching } => success(core.open_leased(peer, client, nonce, caching).await?),
        LeaseRequest::Update(key, update) => {
            let (session, lease) = core.leased(peer, key)?;
            match core.note_contact(&session, &lease, update.presence).await? {
                Some(news) => success(news),
                None => success(core.renew(&session, &lease, &update)?),
            }
        }
        LeaseRequest::Poll { key, after, is_long } => {
            let (_, lease) = core.leased(peer, key)?;
            tokio::select! {
                biased;
                recalls = lease.recalls.after(after) => success(Polled::new(recalls)),
                () = tokio::time::sleep(if is_long { LONG_POLL_WAIT } else { POLL_WAIT }) => success(Polled::new(Vec::new())),
                () = core.until_deposed() => Err(MetaError::NotLeader),
            }
        }
        LeaseRequest::Report(key, report) => {
            core.leased(peer, key)?.1.keep_report(report);
            success(())
        }
        LeaseRequest::Close(key, has_lost_writes) => {
            let (session, _) = core.leased(peer, key)?;
            if has_lost_writes {
                core.abandon(session).await;
            } else {
                core.close(&session).await;
            }
            core.check_term().and_then(success)
        }
    }
}

/// Any thread can read. These calls change several of the service's tables, and lease updates must not come between.
async fn route_meta(core: &Arc<Core>, peer: Peer, request: MetaRequest) -> MetaResult<Message> {
    if matches!(*request.call, Call::TakeOver(_) | Call::TestLock(_) | Call::Claim(..)) && Handle::current().id() != core.runtime.id() {
        let owned = core.clone();
        let answer = core.runtime.spawn(request::inherit(async move { answer_meta(&owned, peer, request).await }));
        return answer.await.unwrap_or(Err(MetaError::NotLeader));
    }
    answer_meta(core, peer, request).await
}

async fn answer_meta(core: &Arc<Core>, peer: Peer, request: MetaRequest) -> MetaResult<Message> {
    let (session, lease) = core.leased(peer, request.key)?;
    if !lease.has_reclaimed() {
        return Err(MetaError::NotLeader);
    }
    core.check_call(&session, &request.call)?;
    let wait = Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
    session.count_call();
    let timer = Timed::of(&request.call).map(|timed| core.metrics.latencies.start(timed));
    let answer = async {
        lease.resumed(&session).await?;
        if lease.is_read_only() && request.call.may_write() {
            Box::pin(core.allow_writes(&session)).await?;
        }
        let answer = core.answer(&session, &lease, Arc::unwrap_or_clone(request.call), request.sequence).await;
        lease.informed().await;
        // The mount would take a new delegation for the continuation of a revoked one.
        lease.resumed(&session).await?;
        answer
    };
    let answer = tokio::time::timeout(wait, answer).await.map_err(|_| MetaError::NotLeader)?;
    timer.into_iter().for_each(|timer| timer.finish(answer.as_ref().is_err_and(is_failure)));
    success((answer?, core.write_limits()))
}
