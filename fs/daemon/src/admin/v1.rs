//! The calls `Status` and `Meta` of `admin.proto`. Each runs a typed call, with that call's rights, and replies with its JSON.

use super::methods::{self, Process};
use crate::api::{self, Result, Rpc, malformed};
use messages::{MetaReply, MetaRequest, StatusReply};
use prost::Message;
use serde_json::{Value, json};
use std::mem::take;

#[allow(dead_code, reason = "the empty messages are never built")]
pub(super) mod messages {
    include!(concat!(env!("OUT_DIR"), "/holdfast.admin.v1.rs"));
}

pub(super) const STATUS: &str = "/holdfast.admin.v1.Admin/Status";
pub(super) const META: &str = "/holdfast.admin.v1.Admin/Meta";

pub(super) async fn status(process: &Process) -> Result<Vec<u8>> {
    Ok(StatusReply { json: call(process, api::GetStatusRequest {}).await?.json }.encode_to_vec())
}

pub fn read_meta(message: &[u8]) -> Result<(String, u64)> {
    MetaRequest::decode(message).map(|request| (request.action, request.id)).map_err(malformed)
}

pub(super) async fn meta(process: &Process, message: &[u8]) -> Result<Vec<u8>> {
    let (action, id) = read_meta(message)?;

    let mut data = Vec::new();
    let document = match action.as_str() {
        "backup" | "backup-keep" => {
            let mut reply = call(process, api::BeginBackupRequest { keep_s: (action == "backup-keep").then_some(id) }).await?;
            data = take(&mut reply.data);
            json!(reply)
        }
        "more" => {
            let mut reply = call(process, api::ReadBackupRequest { id }).await?;
            data = take(&mut reply.data);
            json!(reply)
        }
        "backup-done" => call(process, api::CompleteBackupRequest { hold: id }).await.map(|_| Value::Null)?,
        "release" => call(process, api::ReleaseHoldRequest { hold: id }).await.map(|_| Value::Null)?,
        "holds" => json!(call(process, api::ListHoldsRequest {}).await?.holds),
        "check" => json!(call(process, api::CheckMetadataRequest {}).await?),
        "unreadable" => json!(call(process, api::ListUnreadableRequest {}).await?),
        "confirm" => json!(call(process, api::ConfirmMetadataRequest { force: id == 1 }).await?),
        "snapshot" => json!(call(process, api::SnapshotMetadataRequest {}).await?),
        "upgrade" => json!(call(process, api::UpgradeRequest {}).await?),
        _ => return Err("unknown command: this version does not support the request".into()),
    };
    Ok(MetaReply { json: document.to_string(), data }.encode_to_vec())
}

async fn call<R: Rpc>(process: &Process, request: R) -> Result<R::Reply> {
    let reply = methods::find(R::PATH)?.answer(process, (R::REQUEST.encode)(&request)).await?;
    (R::REPLY.decode)(&reply)
}
