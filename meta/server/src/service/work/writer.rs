//! A session of the service's own for what its background work writes: stripes and inodes have ids of its range, so what it leaves behind is
//! reconciled like any writer's.
//!
//! What always holds: one command at a time, so each acknowledges all before it.

use crate::service::effects::Effect;
use crate::service::handles::Context;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, Reply, Request};
use holdfast_objstore_proto::{InodeId, InodeRange, SessionEpoch, SessionId, StripeId, StripeRange};

/// Stripe ids asked for at a time: one block of them.
const IDS: u32 = 512;

pub(super) struct Writer {
    pub id: SessionId,
    pub epoch: SessionEpoch,
    seq: u64,
    ids: Option<StripeRange>,
    inodes: Option<InodeRange>,
    /// Somebody ended it.
    pub over: bool,
}

impl Writer {
    pub async fn open(ctx: &Context, client: &str) -> MetaResult<Self> {
        let command = Command::OpenSession { client: client.into() };
        let open = Request { session: SessionId(0), epoch: SessionEpoch(0), seq: 0, acked: 0, command, callers: None };
        match ctx.propose(&open).await? {
            Reply::Session { session: id, epoch } => Ok(Self { id, epoch, seq: 0, ids: None, inodes: None, over: false }),
            other => Err(MetaError::Failed(format!("OpenSession answered {other:?}"))),
        }
    }

    pub async fn run(&mut self, ctx: &Context, command: Command) -> MetaResult<Reply> {
        self.seq += 1;
        let (session, epoch, seq) = (self.id, self.epoch, self.seq);
        let reply = ctx.propose(&Request { session, epoch, seq, acked: seq - 1, command, callers: None }).await;
        self.over |= matches!(reply, Err(MetaError::Evicted));
        reply
    }

    /// Ends the session: what it wrote and did not commit goes with it. One that cannot be ended now is ended by the next start.
    pub async fn close(mut self, ctx: &Context) {
        if self.run(ctx, Command::CloseSession).await.is_ok() {
            ctx.publish(Effect::RangesClosed);
        }
    }

    pub async fn stripe(&mut self, ctx: &Context) -> MetaResult<StripeId> {
        self.stripes(ctx, 1).await
    }

    /// The first of `count` consecutive ids.
    pub async fn stripes(&mut self, ctx: &Context, count: u64) -> MetaResult<StripeId> {
        assert!(count <= IDS.into());
        if self.ids.is_none_or(|r| r.count < count) {
            match self.run(ctx, Command::GrantStripes { count: IDS }).await? {
                Reply::Stripes(range) => self.ids = Some(range),
                other => return Err(MetaError::Failed(format!("GrantStripes answered {other:?}"))),
            }
        }
        let range = self.ids.as_mut().expect("just granted");
        let id = range.first;
        range.first.counter += count;
        range.count -= count;
        Ok(id)
    }

    pub async fn inode(&mut self, ctx: &Context) -> MetaResult<InodeId> {
        if self.inodes.is_none_or(|r| r.count == 0) {
            match self.run(ctx, Command::GrantInodes { count: 1 }).await? {
                Reply::Inodes(range) => self.inodes = Some(range),
                other => return Err(MetaError::Failed(format!("GrantInodes answered {other:?}"))),
            }
        }
        let range = self.inodes.as_mut().expect("just granted");
        let id = range.first;
        range.first.0 += 1;
        range.count -= 1;
        Ok(id)
    }
}
