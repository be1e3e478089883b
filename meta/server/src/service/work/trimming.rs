//! Snapshots that let an external log drop its old records.
//!
//! Each stripe is read back the way a recovery reads it. The stripes are then committed as an object of the system bucket, so that
//! repair and garbage collection know them. Older snapshots are deleted only after the log has recorded the new one.

use super::SnapshotStatus;
use super::runner::{Fault, Next, Report, Task, Worker};
use super::snapshots::key;
use super::writer::Writer;
use crate::external::read_stripe;
use crate::image::Reader;
use crate::service::admin::buckets::SYSTEM_BUCKET;
use crate::service::effects::Leaves;
use crate::service::errors::log_error;
use crate::service::handles::Context;
use crate::service::store::{PackStore, PackWrite};
use bytes::{BufMut, Bytes, BytesMut};
use holdfast_meta_core::read;
use holdfast_meta_log::{ExternalLog, SnapshotStripe};
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_proto::meta::{
    CHUNK_BYTES, Command, Condition, Extent, ListItem, ListQuery, MetaError, MetaResult, Name, ObjectInfo, Owner, PutObject, Shape,
};
use holdfast_objstore_proto::stripe::STRIPE_BYTES_MAX;
use holdfast_objstore_proto::{BucketId, Code, StripeMeta};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_millis(200);
const STARTING: &str = "the leader is starting; try again";
const OWNER: Owner = Owner { uid: 0, gid: 0 };

#[derive(Default)]
pub(super) struct Trimming {
    pool: OnceLock<(Arc<dyn PackStore>, Code)>,
    running: tokio::sync::Mutex<()>,
    /// A warning about the last attempt, if it failed.
    failure: Mutex<Option<String>>,
}

pub(super) struct Trimmer(Arc<Trimming>);

impl Trimmer {
    pub fn new(trimming: Arc<Trimming>, pool: Arc<dyn PackStore>, code: Code) -> Self {
        trimming.pool.get_or_init(|| (pool, code));
        Self(trimming)
    }
}

impl Worker for Trimmer {
    const NAME: &str = "snapshots";
    const UNIT: &str = "snapshots";

    fn report(&self) -> Report {
        Box::new(|task| task.progress.report(task.ctx.metrics().snapshots.get(), None))
    }

    async fn wait_to_start(&mut self, _: &Task) {
        tokio::time::sleep(CHECK_INTERVAL).await;
    }

    async fn run_round(&mut self, task: &Task) -> Result<Next, Fault> {
        if task.ctx.external_log().is_some_and(|log| log.wants_snapshot()) {
            self.0.trim_log(task).await.map_err(Fault::Later)?;
        }
        Ok(Next::After(CHECK_INTERVAL))
    }

    async fn failed(&mut self, _: &Task, _: &Fault) {
        // The attempt has logged it.
    }
}

impl super::Work {
    /// Trims in a task of its own, which continues if the caller leaves.
    pub fn trim_log(&self) -> tokio::task::JoinHandle<Result<SnapshotStatus, String>> {
        let task = self.runner.task_of::<Trimmer>();
        let trimming = self.trimming.clone();
        self.ctx.runtime().spawn(async move { trimming.trim_log(&task.ok_or(STARTING)?).await })
    }

    pub fn trimming_failure(&self) -> Option<String> {
        self.trimming.failure.lock().clone()
    }
}

impl Trimming {
    /// Makes a snapshot of everything applied. Not cancel-safe.
    async fn trim_log(&self, task: &Task) -> Result<SnapshotStatus, String> {
        let ctx = &task.ctx;
        let (log, (pool, code)) = ctx.external_log().zip(self.pool.get()).ok_or(STARTING)?;

        let attempt = async {
            let _only_one = self.running.lock().await;
            // The default code of a networked cluster can change during a term.
            let code = ctx.view_applied(|kv| holdfast_meta_core::cluster_map(kv).map(Ok))?.map_or(*code, |map| map.code);
            let mut upload = Upload { ctx, pool: &**pool, code, writer: Writer::open(ctx, "snapshots").await? };
            let result = upload.run(log).await;
            // This makes the stripes of a failed attempt garbage.
            upload.writer.close(ctx).await;
            result
        };
        let result = ctx.or_stop(attempt).await.ok_or("the metadata service has stopped")?;

        let failure = result.err().map(|error| format!("the metadata log cannot be trimmed, because a snapshot failed: {error}"));
        self.failure.lock().clone_from(&failure);
        if let Some(why) = failure {
            ctx.metrics().snapshot_failures.inc();
            task.progress.warn(why.clone());
            return Err(why);
        }

        ctx.metrics().snapshots.inc();
        let now = log.status();
        let (number, applied, bytes) = (now.snapshots, now.snapshot_applied, now.snapshot_bytes);
        Ok(SnapshotStatus { number, applied, bytes, pieces: 1, covers: true, ..SnapshotStatus::default() })
    }
}

struct Upload<'a> {
    ctx: &'a Context,
    pool: &'a dyn PackStore,
    code: Code,
    writer: Writer,
}

impl Upload<'_> {
    async fn run(&mut self, log: &dyn ExternalLog) -> MetaResult<()> {
        let (ctx, bucket) = (self.ctx, self.bucket().await?);
        let term = ctx.term()?;
        let mut source = crate::image::stream::whole(ctx.state().clone()).await.map_err(log_error)?;
        let mut next = source.next().await.map_err(log_error)?;
        let head = Reader::open(next.as_deref().unwrap_or_default()).map_err(|e| MetaError::Failed(e.to_string()))?.head().clone();
        let (mut buffer, mut written) = (BytesMut::new(), Vec::new());
        while let Some(chunk) = next {
            buffer.put_u32_le(chunk.len() as u32);
            buffer.put(chunk);
            next = source.next().await.map_err(log_error)?;
            while buffer.len() >= STRIPE_BYTES_MAX as usize || (next.is_none() && !buffer.is_empty()) {
                let data = buffer.split_to(buffer.len().min(STRIPE_BYTES_MAX as usize)).freeze();
                written.push(self.write_stripe(bucket, data).await?);
            }
        }
        drop(source);
        let (stripes, records) = written.into_iter().unzip();
        self.commit(bucket, key(head.applied), records).await?;
        log.publish_snapshot(term, head.tail, stripes).await.map_err(log_error)?;
        self.delete_others(bucket, key(head.applied)).await
    }

    async fn bucket(&mut self) -> MetaResult<BucketId> {
        self.ctx.confirm().await?;
        if self.ctx.system_bucket()?.is_none() {
            let create = Command::CreateBucket {
                name: Name::from_static(SYSTEM_BUCKET),
                shape: Shape::Flat,
                code: self.code,
                owner: OWNER,
                mode: 0o700,
            };
            self.writer.run(self.ctx, create).await?;
        }
        self.ctx.system_bucket()?.ok_or(MetaError::NoSuchBucket)
    }

    async fn write_stripe(&mut self, bucket: BucketId, data: Bytes) -> MetaResult<(SnapshotStripe, Arc<StripeMeta>)> {
        let stripe = SnapshotStripe { id: self.writer.stripe(self.ctx).await?, len: data.len() as u32, crc32c: crc32c(&data) };
        let (session, epoch) = (self.writer.id, self.writer.epoch);
        let code = self.ctx.view_applied(|kv| holdfast_meta_core::target_code(kv, bucket).map(Ok))?;
        // A changed code is stronger than the default, or the default is too wide.
        let code = code.filter(|(_, is_changed)| *is_changed).map_or(self.code, |(code, _)| code);
        let write = PackWrite { id: stripe.id, bucket, code: Some(code), data: vec![data], session, epoch, frees: false };
        let record = self.pool.write(write).await.map_err(MetaError::Retry)?;
        read_stripe(self.pool, stripe).await.map_err(MetaError::Retry)?;
        self.ctx.metrics().snapshot_bytes.inc_by(stripe.len.into());
        Ok((stripe, record))
    }

    async fn commit(&mut self, bucket: BucketId, key: Name, stripes: Vec<Arc<StripeMeta>>) -> MetaResult<()> {
        let extents: Vec<Extent> = stripes
            .iter()
            .zip(0u64..)
            .map(|(s, chunk)| Extent { offset: chunk * CHUNK_BYTES, len: s.len, stripe: s.id, stripe_offset: 0 })
            .collect();
        let put = PutObject {
            bucket,
            key,
            ino: self.writer.inode(self.ctx).await?,
            size: extents.last().map_or(0, |last| last.offset + u64::from(last.len)),
            extents,
            stripes,
            inline: Vec::new(),
            info: ObjectInfo::default(),
            owner: OWNER,
            condition: Condition::default(),
            copy_from: None,
        };
        self.writer.run(self.ctx, Command::PutObject(put)).await.map(drop)
    }

    /// Any beyond the first page go with the next snapshot.
    async fn delete_others(&mut self, bucket: BucketId, current: Name) -> MetaResult<()> {
        let query = ListQuery { prefix: Name::new(), delimiter: None, after: None, keys_max: 256 };
        for item in self.ctx.view_applied(|kv| read::list(kv, bucket, &query))?.items {
            if let ListItem::Object { key, .. } = item
                && key != current
            {
                let reply = self.writer.run(self.ctx, Command::DeleteObject { bucket, key, condition: Condition::default() }).await?;
                self.ctx.effects().publish_reply(&reply, Leaves::Orphans);
            }
        }
        Ok(())
    }
}
