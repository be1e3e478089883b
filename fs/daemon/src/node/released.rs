//! The JSON of released nodes, and of the released services on the local socket (`admin.proto`, `cluster.proto`).
//!
//! One table serves both directions. It is frozen: a call without a row, or with a field that its row lacks, is refused.

mod rows;
mod template;

pub use rows::v1::SyncRequest;

use super::LocalNode;
use super::forward::{Run, split_line};
use super::member::Member;
use crate::api::{self, Codec, Result, Rpc, malformed};
use crate::unary;
use holdfast_fs_node::To;
use holdfast_objstore_base::level::FormatLevel;
use prost::Message;
use rows::{NODE, ROWS, v1};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use tonic::Status;
use tonic::transport::Channel;

/// How every release refuses a forwarded request that it cannot read.
pub(crate) const UNKNOWN_REQUEST: &str = holdfast_objstore_proto::sentences::UNKNOWN_NODE_REQUEST;
pub(crate) const NOT_A_NODE: &str =
    "a mount cannot administer the cluster; run this command on a node, or pass --cluster and the --token-file of an admin token";

/// A released reply: its JSON and its bulk data.
type Answer = (Value, Vec<u8>);

/// One released form of a call.
pub struct Row {
    /// The path of the typed method.
    pub method: &'static str,
    /// The path of the released method, or [`NODE`].
    route: &'static str,
    template: Value,
    fields_of: fn(&[u8]) -> Result<Value>,
    request_of: fn(Value) -> Result<Vec<u8>>,
    write_reply: fn(&[u8]) -> Result<Answer>,
    read_reply: fn(Answer) -> Result<Vec<u8>>,
}

fn typed<T: DeserializeOwned>(value: Value) -> Result<T> {
    serde_json::from_value(value).map_err(malformed)
}

impl Row {
    fn read(&self, request: &Value) -> Option<Vec<u8>> {
        let mut fields = json!({});
        template::read(&self.template, request, &mut fields)?;
        (self.request_of)(fields).ok()
    }

    /// `None` if the released form would lose a part of the request.
    fn write(&self, message: &[u8]) -> Option<Value> {
        let request = template::fill(&self.template, &(self.fields_of)(message).ok()?)?;
        (self.read(&request)? == message).then_some(request)
    }

    /// `MetaReply` stands for the replies of all released methods. The others have only its first field, or none.
    pub fn reply_on_socket(&self, reply: &[u8]) -> Result<Vec<u8>> {
        let (value, data) = (self.write_reply)(reply)?;
        let json = if rows::replies_with_json(self.route) { value.to_string() } else { value.as_str().unwrap_or_default().into() };
        Ok(v1::MetaReply { json, data }.encode_to_vec())
    }
}

/// The row and the typed message of a released request.
fn read_request(route: &str, request: &Value) -> Option<(&'static Row, Vec<u8>)> {
    ROWS.iter().filter(|row| row.route == route).find_map(|row| Some((row, row.read(request)?)))
}

fn write_request(is_for_node: bool, method: &str, message: &[u8]) -> Option<(&'static Row, Value)> {
    ROWS.iter().filter(|row| row.method == method && (row.route == NODE) == is_for_node).find_map(|row| Some((row, row.write(message)?)))
}

pub fn routes() -> impl Iterator<Item = &'static str> {
    ROWS.iter().map(|row| row.route)
}

pub fn read_on_socket(route: &str, message: &[u8]) -> Result<(&'static Row, Vec<u8>)> {
    Ok(read_request(route, &(rows::codec(route).decode)(message)?).ok_or("unknown command: this version does not support the request")?)
}

/// Asks a local process that lacks the typed method. Returns the typed reply.
pub(crate) async fn ask_process(channel: Channel, method: &str, message: &[u8]) -> Result<Vec<u8>, Status> {
    if method == api::GetBucketRequest::PATH {
        let all: api::ListBucketsReply = unary::read(&Box::pin(ask_process(channel, api::ListBucketsRequest::PATH, &[])).await?)?;
        return Ok(api::Bucket::named(all.buckets, &unary::read::<api::GetBucketRequest>(message)?.name)?.encode_to_vec());
    }
    let (row, request) = write_request(false, method, message).ok_or_else(|| Status::unimplemented("no released method fits"))?;
    let Codec { encode, .. } = rows::codec(row.route);
    let v1::MetaReply { json, data } = unary::read(&unary::call(channel, row.route, tonic::Request::new(encode(&request))).await?)?;
    let value = if rows::replies_with_json(row.route) { serde_json::from_str(&json).map_err(malformed)? } else { json.into() };
    Ok((row.read_reply)((value, data))?)
}

/// From format level 4 on, a request is wrapped in this key, and an error is the JSON of an [`api::Error`] instead of a sentence.
const WITH_KIND: &str = "WithErrorKind";

/// The reply is one line of JSON, followed by the bulk data.
pub(super) async fn answer_node(node: &LocalNode, run: Run, request: &[u8]) -> Result<Vec<u8>, String> {
    let request: Value = serde_json::from_slice(request).unwrap_or_default();
    let (row, message) = read_request(NODE, request.get(WITH_KIND).unwrap_or(&request)).ok_or(UNKNOWN_REQUEST)?;
    match run(node, row.method, &message).await.and_then(|reply| (row.write_reply)(&reply)) {
        Ok((value, data)) => Ok([value.to_string().as_bytes(), b"\n", &data].concat()),
        Err(error) if request.get(WITH_KIND).is_some() => Err(json!(error).to_string()),
        Err(error) => Err(error.message),
    }
}

pub(super) async fn ask_node(member: &Member, to: To, method: &str, message: &[u8]) -> Result<Vec<u8>> {
    let (row, request) = write_request(true, method, message).ok_or_else(|| format!("{UNKNOWN_REQUEST}; upgrade every node first"))?;
    let request = if member.node.client().level().allows(FormatLevel::V4) { json!({ WITH_KIND: request }) } else { request };
    let reply = match member.node.forward(to, request.to_string().into()).await {
        Err(holdfast_fs_node::Error::Refused(text)) => return Err(serde_json::from_str(&text).unwrap_or_else(|_| text.into())),
        reply => reply?,
    };
    let (line, data) = split_line(&reply)?;
    (row.read_reply)((serde_json::from_str(line).map_err(malformed)?, data.into()))
}
