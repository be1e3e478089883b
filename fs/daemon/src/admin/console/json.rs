//! The methods of the administration API that the console may call, and their translation from and to JSON.

use crate::api::{self, Kind, Result, Rpc, malformed};
use serde_json::Value;

pub struct Method {
    pub path: &'static str,
    /// From JSON to the encoded request.
    pub request: fn(&[u8]) -> Result<Vec<u8>>,
    pub reply: fn(&[u8]) -> Result<Value>,
}

/// No method here reveals a stored secret, creates a token or touches a disk.
pub static METHODS: &[Method] = &[
    of::<api::ListBucketsRequest>(),
    of::<api::GetBucketRequest>(),
    of::<api::GetBucketRulesRequest>(),
    of::<api::CreateBucketRequest>(),
    of::<api::ListQuotasRequest>(),
    of::<api::SetQuotaRequest>(),
    of::<api::ListOwnerQuotasRequest>(),
    of::<api::SetOwnerQuotaRequest>(),
    of::<api::GetOwnerNamesRequest>(),
    of::<api::ListSizesRequest>(),
    of::<api::ListSnapshotsRequest>(),
    of::<api::CreateSnapshotRequest>(),
    of::<api::ListSnapshotFilesRequest>(),
    of::<api::PlanRestoreRequest>(),
    of::<api::RestoreSnapshotRequest>(),
    of::<api::KeepVersionsRequest>(),
    of::<api::ListVersionsRequest>(),
    of::<api::RestoreVersionsRequest>(),
    of::<api::RestoreSelectedVersionsRequest>(),
    of::<api::ListSchedulesRequest>(),
    of::<api::SetScheduleRequest>(),
    of::<api::ListKeysRequest>(),
    of::<api::CreateKeyRequest>(),
    of::<api::ImportKeyRequest>(),
    of::<api::ImportKeyWithValidityRequest>(),
    of::<api::DeleteKeyRequest>(),
    of::<api::PlanFolderLinkRequest>(),
    of::<api::CreateFolderLinkRequest>(),
];

const fn of<R: Rpc>() -> Method {
    Method {
        path: R::PATH,
        request: |json| Ok((R::REQUEST.encode)(&serde_json::from_slice(json).map_err(malformed)?)),
        reply: |message| serde_json::to_value((R::REPLY.decode)(message)?).map_err(malformed),
    }
}

pub(super) fn find(name: &str) -> Result<&'static Method> {
    let found = METHODS.iter().find(|method| method.path.strip_prefix(api::SERVICE_PATH) == Some(name));
    found.ok_or_else(|| Kind::NotFound.because("the console has no such method; use the `holdfast` command"))
}
