//! The worker that counts the files which existed before format level 3 or before a quota. Its progress is in the state, so
//! the next leader continues it.

use super::freezes::{self, Freezes};
use super::runner::{Fault, Next, Report, Task, Worker};
use crate::service::effects::Effect;
use crate::service::handles::{Clients, Context};
use holdfast_meta_core::quota::{self, Work};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Command, MetaResult, QuotaChange, Reply};

/// A census of owners reads every inode of the cluster. After this many steps, the count of a directory may go first.
const OWNER_STEPS_PER_TURN: usize = 64;

pub(super) struct UsageCounter {
    clients: Clients,
    marks: Freezes<BucketId>,
}

impl UsageCounter {
    pub fn new(clients: Clients) -> Self {
        Self { clients, marks: Freezes::new() }
    }
}

impl Worker for UsageCounter {
    const NAME: &str = "usage";
    const UNIT: &str = "steps";
    const WAKES_ON: &[Effect] = &[Effect::AccountsChanged];

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().count_steps.get(), None))
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        self.marks.take_ended().await.into_values().collect::<MetaResult<()>>()?;

        while let Some(work) = ctx.view_applied(|kv| quota::work_except(kv, |bucket| self.marks.contains(bucket)).map(Ok))? {
            match work {
                Work::BeginCensus => _ = ctx.propose_own(Command::Quota(QuotaChange::BeginCensus)).await?,
                Work::Count => while step(ctx, QuotaChange::Count).await? == (Reply::Reaped { done: false }) {},
                Work::CountOwners(bucket) => count_owners(ctx, bucket).await?,
                Work::MarkCounted(bucket, project) => {
                    let clients = self.clients.clone();
                    let mark = async move { clients.change_quota(bucket, QuotaChange::Counted { bucket, project }).await };
                    self.marks.run(bucket, mark).await.transpose()?;
                }
            }
        }
        Ok(if self.marks.is_empty() { Next::WhenWoken } else { Next::After(freezes::PATIENCE) })
    }
}

async fn count_owners(ctx: &Context, bucket: BucketId) -> MetaResult<()> {
    let config = ctx.config();
    for _ in 0..OWNER_STEPS_PER_TURN {
        if step(ctx, QuotaChange::CountOwners { bucket, rows_max: config.owner_census_rows }).await? != (Reply::Reaped { done: false }) {
            break;
        }
        if !config.owner_census_pause.is_zero() {
            tokio::time::sleep(config.owner_census_pause).await;
        }
    }
    Ok(())
}

async fn step(ctx: &Context, change: QuotaChange) -> MetaResult<Reply> {
    ctx.propose_step(Command::Quota(change)).await.inspect(|_| _ = ctx.metrics().count_steps.inc())
}
