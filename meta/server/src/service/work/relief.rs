//! Writing staged bytes to the log anew when it keeps too many old entries for them, so that it can let go of these.
//!
//! What always holds: it does not wait for the packer or for any device of the object cluster. A pack that is under way meanwhile moves nothing
//! that was staged anew: its commit compares where each stripe is.
//! What it leaves out: packing (`packs`), and the bound on new inline writes (the state).

use super::runner::{Fault, Next, Report, Task, Worker};
use crate::service::handles::Context;
use holdfast_meta_core::limits::INLINE_BYTES_MAX;
use holdfast_objstore_proto::meta::{Command, MetaError};
use std::time::Duration;

/// How often it looks, should it not be told.
const LOOK: Duration = Duration::from_secs(1);
/// Stripes one command stages anew at most.
const MEMBERS_MAX: usize = 512;

pub(super) struct Restager;

impl Worker for Restager {
    const NAME: &str = "restager";
    const UNIT: &str = "bytes";
    const IS_CANCEL_SAFE: bool = false;

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().restaged_bytes.get(), None))
    }

    async fn wait_to_start(&mut self, task: &Task) {
        self.wait(task, Some(LOOK)).await;
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        let ctx = &task.ctx;
        if ctx.config().state.holds_much(&ctx.state().staged_now()) {
            stage_all_anew(ctx, || ctx.is_stopping()).await?;
        }
        Ok(Next::After(LOOK))
    }

    async fn wait(&mut self, task: &Task, pause: Option<Duration>) {
        tokio::select! {
            biased;
            () = task.ctx.state().heavy() => {}
            () = task.sleep(pause) => {}
        }
    }

    async fn failed(&mut self, _: &Task, fault: &Fault) {
        tracing::warn!(error = %fault, "small writes could not be rewritten to the metadata log; trying again later");
    }

    async fn wait_to_retry(&mut self, task: &Task, backoff: Duration) {
        tokio::time::sleep(backoff).await;
        self.wait(task, Some(LOOK)).await;
    }
}

impl super::Work {
    /// For a start, before any worker runs.
    pub async fn stage_all_anew(&self) -> Result<(), MetaError> {
        stage_all_anew(&self.ctx, || false).await
    }
}

/// Writes all that is staged to the log anew, until `stop` says so.
async fn stage_all_anew(ctx: &Context, stop: impl Fn() -> bool) -> Result<(), MetaError> {
    let mut all = ctx.state().staged_all().into_iter().peekable();
    while all.peek().is_some() && !stop() {
        let (mut inline, mut bytes) = (Vec::new(), 0);
        while inline.len() < MEMBERS_MAX
            && let Some(next) = all.next_if(|i| bytes + i.data.len() <= INLINE_BYTES_MAX)
        {
            bytes += next.data.len();
            inline.push(next);
        }
        ctx.propose_own(Command::Restage { inline }).await?;
        ctx.metrics().restaged_bytes.inc_by(bytes as u64);
    }
    Ok(())
}
