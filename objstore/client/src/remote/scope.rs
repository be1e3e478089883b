//! Holds the shard requests of scoped tokens to their scope. `docs/dev/formats/network.md` has the rules.
//!
//! A token writes only under stripe ids that the leader granted to it. It reads the shards whose header names one of its buckets.
//! The header can lack the bucket, so the leader decides about every other shard. A shard outside the scope appears to be absent.

use super::gate::Gate;
use super::ranges;
use super::server::{Body, execute};
use super::wire::{Answer, Op, Report};
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::scope::{Permit, Question, Scope};
use holdfast_objstore_proto::shard::{self, FlushToken, ShardHead, ShardKey, ShardRanges, ShardService};
use holdfast_objstore_proto::{BucketId, StripeId, StripeRange};
use holdfast_objstore_rpc::Error;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// A full cache is emptied, which costs each token one question per range in use.
const CACHED_MAX: usize = 1 << 16;
const READ_ONLY: &str = "the token is read-only";

/// A node's knowledge of scoped tokens.
pub trait ScopeSource: Send + Sync + 'static {
    /// `None` unless the token is valid and scoped.
    fn scope(&self, token: TokenId) -> Option<Arc<Scope>>;
    /// Asks the leader. It gives up before the client's first timeout.
    fn ask(&self, token: TokenId, question: Question) -> BoxFuture<'_, Result<Permit, String>>;
}

/// The source, and those of its answers that cannot change.
pub(super) struct Scopes {
    source: Arc<dyn ScopeSource>,
    granted: Mutex<BTreeMap<(TokenId, StripeId), StripeRange>>,
    buckets: Mutex<BTreeSet<(TokenId, BucketId)>>,
}

impl Scopes {
    pub fn new(source: Arc<dyn ScopeSource>) -> Arc<Self> {
        Arc::new(Self { source, granted: Mutex::default(), buckets: Mutex::default() })
    }

    pub fn limits(self: &Arc<Self>, token: TokenId) -> Option<Limits> {
        Some(Limits { scope: self.source.scope(token)?, scopes: self.clone(), token })
    }
}

/// The checks for one token.
pub(super) struct Limits {
    scopes: Arc<Scopes>,
    token: TokenId,
    scope: Arc<Scope>,
}

type Executed = shard::Result<(Answer, Bytes)>;

impl Limits {
    /// The outer error is a refusal. While the leader cannot be asked, the OSD appears to be down, so that the client uses others or waits.
    pub async fn execute(&self, osd: &dyn ShardService, gate: &Gate, op: Op, body: Body) -> Result<Executed, Error> {
        // Unverified blocks could be those of another bucket, if the segment was reused during the read.
        let op = if let Op::GetBlocks { key, offset, len } = op { Op::Get { key, offset, len } } else { op };
        match self.check_and_execute(osd, gate, op, body).await {
            Err(Error::Unreachable(why)) => Ok(Err(shard::Error::Down { osd: osd.osd(), why })),
            outcome => outcome,
        }
    }

    async fn check_and_execute(&self, osd: &dyn ShardService, gate: &Gate, op: Op, body: Body) -> Result<Executed, Error> {
        match op {
            Op::Flush(_) | Op::Pace { .. } | Op::Reserve { .. } if self.scope.read_only => Err(Error::Refused(READ_ONLY.into())),
            Op::Put { head, .. } => match self.check_put(osd, &head).await? {
                Ok(()) => Ok(execute(osd, gate, None, op, body).await),
                Err(refusal) => Ok(Err(refusal)),
            },
            Op::Flush(tokens) => self.flush(osd, gate, tokens).await,
            Op::Pace { .. } | Op::Reserve { .. } | Op::Echo { .. } => Ok(execute(osd, gate, None, op, body).await),
            Op::Get { key, .. } | Op::Look(key) | Op::Verify(key) => {
                let executed = execute(osd, gate, None, op, body).await;
                let is_visible = match &executed {
                    Ok((Answer::Data { head, .. } | Answer::Head(head), _)) => self.may_read(head).await?,
                    Ok(_) => false,
                    Err(shard::Error::Corrupt { .. }) => self.owns(key.stripe).await?,
                    Err(_) => true,
                };
                Ok(if is_visible { executed } else { Err(shard::Error::NotFound { osd: osd.osd(), key }) })
            }
            Op::GetRanges(wanted) => self.get_ranges(osd, &wanted).await,
            Op::List { .. }
            | Op::Spans { .. }
            | Op::Scrub(_)
            | Op::Segments(_)
            | Op::Delete(_)
            | Op::Versions(_)
            | Op::Drop(_)
            | Op::Fence(_)
            | Op::Retire { .. }
            | Op::Retired
            | Op::Build(_)
            | Op::Pull(_)
            | Op::Decode(_)
            | Op::PutParity(_)
            | Op::TakeKept { .. }
            | Op::GetBlocks { .. }
            | Op::Fetch { .. } => Err(Error::Refused("a scoped token may only read, write and flush shards".into())),
        }
    }

    async fn get_ranges(&self, osd: &dyn ShardService, wanted: &[ShardRanges]) -> Result<Executed, Error> {
        let mut spans = ranges::read_spans(osd, wanted).await;
        for span in &mut spans {
            let Some(read) = span else { continue };
            if !self.may_read(&read.head).await? {
                *span = None;
            }
        }
        Ok(Ok(ranges::encode(wanted, spans)))
    }

    /// Whether the token may put this shard. The outer error is a refusal, and the inner one the OSD's answer.
    pub async fn check_put(&self, osd: &dyn ShardService, head: &ShardHead) -> Result<shard::Result<()>, Error> {
        if self.scope.read_only {
            return Err(Error::Refused(READ_ONLY.into()));
        }
        if !self.covers(BucketId(head.hint.bucket)).await? {
            return Err(Error::Refused("the shard's bucket is outside the token's scope".into()));
        }

        // The ids of an ended session get this answer from every OSD.
        if !self.was_granted(head.key.stripe).await? {
            return Ok(Err(shard::Error::Fenced { osd: osd.osd(), key: head.key }));
        }

        // An OSD lets a put replace a damaged shard, whose other blocks may still be needed.
        match osd.look(head.key).await {
            Err(damaged @ shard::Error::Corrupt { .. }) => Ok(Err(damaged)),
            _ => Ok(Ok(())),
        }
    }

    /// A flush confirms a digest, which would let a token test its guesses about other buckets' data.
    async fn flush(&self, osd: &dyn ShardService, gate: &Gate, tokens: Vec<FlushToken>) -> Result<Executed, Error> {
        let (mut visible, mut hidden) = (Vec::with_capacity(tokens.len()), Vec::new());
        for token in tokens {
            let is_visible = self.is_known_as_granted(token.key.stripe)
                || match osd.head(token.key).await {
                    Ok(head) => self.may_read(&head).await?,
                    Err(shard::Error::NotFound { .. } | shard::Error::Corrupt { .. }) => false,
                    Err(failure) => return Ok(Err(failure)),
                };
            if is_visible { visible.push(token) } else { hidden.push(token.key) }
        }
        let mut executed = execute(osd, gate, None, Op::Flush(visible), Body::default()).await;
        if let Ok((Answer::Keys(absent), _)) = &mut executed {
            absent.extend(hidden);
            absent.sort_unstable();
        }
        Ok(executed)
    }

    /// The reports about the token's own stripes. Reports are best effort, so the rest is dropped when the leader does not answer.
    pub async fn own_reports(&self, reports: Vec<Report>) -> Vec<Report> {
        let mut own = Vec::new();
        for report in reports {
            let (stripe, is_of_writer) = match &report {
                Report::Fault { stripe, .. } => (stripe.id, false),
                Report::Superseded(_, ShardKey { stripe, .. }) | Report::Degraded(stripe) => (*stripe, true),
            };
            if is_of_writer && self.scope.read_only {
                continue;
            }
            match self.owns(stripe).await {
                Ok(true) => own.push(report),
                Ok(false) => {}
                Err(_) => break,
            }
        }
        own
    }

    /// The bucket in whose turn the token's request waits. A claim outside the scope counts as none.
    pub async fn checked_claim(&self, bucket: BucketId) -> BucketId {
        if bucket != BucketId(0) && self.covers(bucket).await == Ok(true) { bucket } else { BucketId(0) }
    }

    async fn may_read(&self, head: &ShardHead) -> Result<bool, Error> {
        Ok(self.covers(BucketId(head.hint.bucket)).await? || self.ask(Question::Published(head.key.stripe)).await? == Permit::Yes)
    }

    /// In this order, because the stripe can be published between the two questions.
    async fn owns(&self, stripe: StripeId) -> Result<bool, Error> {
        Ok(!self.scope.read_only && self.was_granted(stripe).await? || self.ask(Question::Published(stripe)).await? == Permit::Yes)
    }

    async fn covers(&self, bucket: BucketId) -> Result<bool, Error> {
        if let Some(is_listed) = self.scope.lists(bucket) {
            return Ok(is_listed);
        }
        if self.scopes.buckets.lock().contains(&(self.token, bucket)) {
            return Ok(true);
        }
        let is_covered = self.ask(Question::Bucket(bucket)).await? == Permit::Yes;
        if is_covered {
            let mut buckets = self.scopes.buckets.lock();
            if buckets.len() >= CACHED_MAX {
                buckets.clear();
            }
            buckets.insert((self.token, bucket));
        }
        Ok(is_covered)
    }

    fn is_known_as_granted(&self, stripe: StripeId) -> bool {
        let granted = self.scopes.granted.lock();
        granted.range(..=(self.token, stripe)).next_back().is_some_and(|((token, _), range)| *token == self.token && range.contains(stripe))
    }

    async fn was_granted(&self, stripe: StripeId) -> Result<bool, Error> {
        if self.is_known_as_granted(stripe) {
            return Ok(true);
        }
        let Permit::Range(range) = self.ask(Question::Granted(stripe)).await? else { return Ok(false) };
        let mut granted = self.scopes.granted.lock();
        if granted.len() >= CACHED_MAX {
            granted.clear();
        }
        granted.insert((self.token, range.first), range);
        Ok(range.contains(stripe))
    }

    async fn ask(&self, question: Question) -> Result<Permit, Error> {
        let unreachable = |why| Error::Unreachable(format!("cannot check the token's scope: {why}"));
        self.scopes.source.ask(self.token, question).await.map_err(unreachable)
    }
}
