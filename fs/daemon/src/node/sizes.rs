//! The call of `holdfast du` for administrators and the console.

use super::buckets::{absent_snapshot, explain, text};
use super::call::{Metadata, Need, call};
use crate::api::{self, Kind, Result};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::meta::{MetaError, Name, SizeCursor, SizeRequest};
use std::sync::Arc;

call!(api::ListSizesRequest, Metadata, list, |r| Need::read(&r.bucket).reading());
async fn list(r: api::ListSizesRequest, service: &Arc<Service>) -> Result<api::SizesPage> {
    let cursor = r.after.as_deref().map_or(Some(SizeCursor::Start), SizeCursor::decode);
    let cursor = cursor.ok_or_else(|| api::malformed("`after` is not the `next` of a page"))?;
    let request = SizeRequest { path: Name::copy_from_slice(&r.path), depth: r.depth, by_owner: r.by_owner };

    let bucket = Name::from(r.bucket.clone());
    match service.sizes(&bucket, r.snapshot.as_deref().map(str::as_bytes), request, cursor).await {
        Ok((page, next)) => Ok(api::SizesPage::of(page, next.map(|next| next.encode()))),
        Err(MetaError::NotFound | MetaError::Stale) => {
            let why = absent_snapshot(service, &r.bucket, r.snapshot.as_slice());
            Err(Kind::NotFound.because(why.unwrap_or(format!("{} has no file or directory /{}", r.bucket, text(&r.path)))))
        }
        Err(other) => Err(explain(other, service, &r.bucket, &[])),
    }
}
