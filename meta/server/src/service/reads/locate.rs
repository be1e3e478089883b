//! Answers a gateway with a bucket, its rules, an object and its map at once.

use super::cold::Rows;
use crate::service::core::Core;
use crate::service::sessions::grace::Subject;
use crate::service::sessions::session::Session;
use holdfast_meta_client::remote::wire::ExtentPage;
use holdfast_meta_client::{Located, LocatedObject, ObjectQuery};
use holdfast_meta_core::{read, traced};
use holdfast_objstore_proto::BucketId;
use holdfast_objstore_proto::meta::{Attr, CHUNK_BYTES, Kind, MetaError, MetaResult, Name};
use std::sync::Arc;

/// The request may be for a short range, or be denied, so a longer map is not sent.
const EXTENTS_MAX: usize = 8;

pub(crate) fn needs_map(query: &ObjectQuery, attr: &Attr) -> bool {
    query.with_map && attr.kind == Kind::File && attr.size <= CHUNK_BYTES
}

impl Core {
    pub(crate) async fn locate(self: &Arc<Self>, session: &Session, name: Name, query: Option<ObjectQuery>) -> MetaResult<Located> {
        self.admits(session)?;
        let bucket = self.bucket(&name)?;
        let settings = self.xattrs(session, bucket.root).await?;
        let Some(query) = query else { return Ok(Located { bucket, settings, object: None }) };
        match self.locate_object(session, bucket.id, &query).await {
            // The session acts on these itself.
            Err(error @ (MetaError::NotLeader | MetaError::Evicted | MetaError::Failed(_) | MetaError::OutcomeUnknown(_))) => Err(error),
            object => Ok(Located { bucket, settings, object: Some(object) }),
        }
    }

    pub(crate) async fn locate_object(
        self: &Arc<Self>,
        session: &Session,
        bucket: BucketId,
        query: &ObjectQuery,
    ) -> MetaResult<LocatedObject> {
        self.read_past_writers(session, Subject::Bucket(bucket), Rows::Version(bucket, query), |kv, attempt| {
            let (found, path) = traced(kv, |kv| read::version(kv, bucket, &query.key, query.version))?;
            // Every row is read before a callback is planned, because a miss in the cache repeats the attempt.
            let extents = match &found {
                Ok(object) if needs_map(query, &object.attr) => read::extents(kv, object.attr.ino, 0..1, &|id| kv.staged(id))?.ok(),
                _ => None,
            };
            attempt.follow(&path);
            Ok(found.map(|record| {
                attempt.object(&record.attr);
                let page = extents.filter(|map| map.len() <= EXTENTS_MAX).map(|map| ExtentPage::new(record.attr.size, map, 0..CHUNK_BYTES));
                LocatedObject { map: page.filter(|page| page.end == CHUNK_BYTES), record }
            }))
        })
        .await
    }
}
