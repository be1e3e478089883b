//! Aborts multipart uploads that have been idle for too long. Several gateways may do so at once.

use crate::door::{Inner, Session};
use crate::error;
use holdfast_objstore_base::expiry::Sightings;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::meta::{Command, MetaError, MetaResult, TimeNs, Upload};
use holdfast_objstore_proto::{BucketId, UploadId};
use s3s::S3Result;
use std::sync::Arc;
use std::time::Duration;
use time::OffsetDateTime;

const PERIOD_MIN: Duration = Duration::from_millis(250);
const PERIOD_MAX: Duration = Duration::from_secs(3600);
const UPLOADS_PER_READ: usize = 100;
const PARTS_PER_READ: usize = 1000;
/// An upload must look idle for this long, because the gateway's or the leader's clock may be wrong. Expired uploads take unbounded space,
/// so a gateway that restarts every day must still get through it.
const DOUBT: Duration = Duration::from_secs(3600);

/// The uploads that look idle, each with the sum of its parts' times. A new part changes that sum, whatever the clocks show.
pub(crate) type Idle = Sightings<(UploadId, TimeNs)>;

/// Never returns.
pub async fn run(door: Arc<Inner>, idle_max: Duration) {
    let mut idle = Idle::new(idle_max, DOUBT);
    loop {
        let cutoff = OffsetDateTime::now_utc().unix_timestamp_nanos() - idle_max.as_nanos() as i128;
        if let Err(e) = sweep(&door, &mut idle, cutoff.try_into().unwrap_or(TimeNs::MIN)).await {
            tracing::warn!("cannot abort expired multipart uploads; will try again: {e}");
            door.on_expiry.get().inspect(|report| report(Err(e.to_string())));
        }
        idle.end_sweep();
        tokio::time::sleep((idle_max / 4).clamp(PERIOD_MIN, PERIOD_MAX)).await;
    }
}

pub(crate) async fn sweep(door: &Inner, idle: &mut Idle, cutoff: TimeNs) -> S3Result<()> {
    let session = door.session().await?;
    for bucket in session.meta.buckets().await.map_err(error::meta)? {
        match sweep_bucket(door, &session, idle, bucket.id, cutoff).await {
            Ok(0) | Err(MetaError::NoSuchBucket) => {}
            Ok(count) => {
                tracing::info!("aborted {count} expired multipart uploads in bucket {}", String::from_utf8_lossy(&bucket.name));
                door.on_expiry.get().inspect(|report| report(Ok(count)));
            }
            Err(e) => return Err(error::meta(e)),
        }
    }
    Ok(())
}

/// Returns the number of uploads that it aborted.
async fn sweep_bucket(door: &Inner, session: &Session, idle: &mut Idle, bucket: BucketId, cutoff: TimeNs) -> MetaResult<usize> {
    let (mut after, mut aborted) = (None, 0);
    loop {
        let uploads = session.meta.uploads(bucket, Default::default(), after, UPLOADS_PER_READ).await?;
        let Some(last) = uploads.last() else { return Ok(aborted) };
        after = Some((last.key.clone(), last.id));
        for upload in uploads.iter().filter(|upload| upload.created < cutoff) {
            match abort_if_idle(door, session, idle, bucket, upload, cutoff).await {
                Err(MetaError::NoSuchUpload) => {}
                result => aborted += usize::from(result?),
            }
        }
    }
}

async fn abort_if_idle(
    door: &Inner,
    session: &Session,
    idle: &mut Idle,
    bucket: BucketId,
    upload: &Upload,
    cutoff: TimeNs,
) -> MetaResult<bool> {
    let mut after = 0;
    let mut times: TimeNs = 0;
    loop {
        let (_, parts) = session.meta.upload_parts(bucket, upload.id, after, PARTS_PER_READ).await?;
        if parts.iter().any(|part| part.modified >= cutoff) {
            return Ok(false);
        }
        let Some(last) = parts.last() else { break };
        after = last.number;
        times = parts.iter().fold(times, |sum, part| sum.wrapping_add(part.modified));
    }
    if !idle.is_due((upload.id, times), true, &RealClock) {
        return Ok(false);
    }
    door.commit(session, Command::AbortUpload { bucket, upload: upload.id }).await.map(|_| true)
}
