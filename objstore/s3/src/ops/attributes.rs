//! GetObjectAttributes.

use crate::access::Access;
use crate::door::Inner;
use crate::info::{etag, timestamp};
use crate::sums::set_checksums;
use holdfast_objstore_proto::meta::{ObjectInfo, StoredObject};
use s3s::dto::*;
use s3s::{S3Request, S3Response, S3Result, s3_error};
use std::sync::Arc;

const PARTS_MAX: i32 = 1000;

pub async fn get(door: &Arc<Inner>, r: S3Request<GetObjectAttributesInput>) -> S3Result<S3Response<GetObjectAttributesOutput>> {
    let input = r.input;
    let session = door.session().await?;
    let bucket = door.bucket(&session, &input.bucket).await?;
    let StoredObject { attr, info, version, .. } = super::resolve(&session, &bucket, &input.key, input.version_id.as_deref()).await?;
    Access::of(&r.extensions)?.check_object(&input.key, &info)?;
    let version_id = version.map(|id| id.to_string());
    let mut output = GetObjectAttributesOutput { last_modified: Some(timestamp(attr.mtime)), version_id, ..Default::default() };
    // s3s does not split a list that arrives in one header.
    for name in input.object_attributes.iter().flat_map(|list| list.as_str().split(',')).map(str::trim) {
        match name {
            "ETag" => output.e_tag = Some(etag(&attr, &info)),
            "ObjectSize" => output.object_size = Some(attr.size as i64),
            "StorageClass" => output.storage_class = Some(StorageClass::from_static(StorageClass::STANDARD)),
            "Checksum" => output.checksum = checksum(&info.checksums),
            "ObjectParts" => output.object_parts = (!info.parts.is_empty()).then(|| parts(&info, &input)),
            _ => return Err(s3_error!(InvalidArgument, "{name} is not an object attribute")),
        }
    }
    Ok(S3Response::new(output))
}

fn checksum(stored: &[(String, String)]) -> Option<Checksum> {
    let mut checksum = Checksum { checksum_type: Some(super::get::checksum_type(stored)?), ..Default::default() };
    set_checksums!(checksum, stored);
    Some(checksum)
}

fn parts(info: &ObjectInfo, input: &GetObjectAttributesInput) -> GetObjectAttributesParts {
    let sizes = &info.parts;
    let (after, max) = (input.part_number_marker.unwrap_or(0).max(0), input.max_parts.unwrap_or(PARTS_MAX).clamp(0, PARTS_MAX));
    let all = (1..).zip(sizes).map(|(number, size)| {
        let mut part = ObjectPart { part_number: Some(number), size: Some(*size as i64), ..Default::default() };
        let sums = crate::part_sums::of_part(info, number);
        set_checksums!(part, sums);
        part
    });
    let page: Vec<ObjectPart> = all.skip(after as usize).take(max as usize).collect();
    GetObjectAttributesParts {
        total_parts_count: Some(sizes.len() as i32),
        part_number_marker: Some(after),
        next_part_number_marker: page.last().and_then(|part| part.part_number),
        max_parts: Some(max),
        is_truncated: Some(after as usize + page.len() < sizes.len()),
        parts: Some(page),
    }
}
