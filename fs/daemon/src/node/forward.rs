//! Calls that one node runs for another.
//!
//! A request is the method's path, a newline and the message. A reply is one byte with a gRPC status code, and then the reply's
//! message or the error's sentence.

use super::LocalNode;
use super::member::Member;
use crate::api::{Result, Rpc, malformed};
use bytes::Bytes;
use holdfast_fs_node::To;
use holdfast_objstore_base::BoxFuture;
use std::sync::Arc;
use tokio::runtime::Handle;
use tonic::{Code, Status};

/// Runs the method with this path on this node, and returns the encoded reply.
pub(crate) type Run = for<'a> fn(&'a LocalNode, &str, &[u8]) -> BoxFuture<'a, Result<Vec<u8>>>;

pub(crate) struct Answerer {
    /// Requests arrive on the control thread, which must not read the database.
    pub main: Handle,
    pub run: Run,
}

impl Answerer {
    pub async fn answer(&self, node: Arc<LocalNode>, request: Bytes) -> Result<Bytes, String> {
        let run = self.run;
        let reply = self.main.spawn(async move {
            let (path, message) = split_line(&request).map_err(|error| error.message)?;
            Ok::<_, String>(match run(&node, path, message).await.map_err(Status::from) {
                Ok(reply) => [&[Code::Ok as u8], &reply[..]].concat(),
                Err(status) => [&[status.code() as u8], status.message().as_bytes()].concat(),
            })
        });
        reply.await.map_err(|_| "the node is stopping; try again")?.map(Bytes::from)
    }
}

/// The first line and the rest.
pub fn split_line(bytes: &[u8]) -> Result<(&str, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == b'\n').ok_or_else(|| malformed("it is incomplete"))?;
    Ok((str::from_utf8(&bytes[..end]).map_err(malformed)?, &bytes[end + 1..]))
}

impl Member {
    pub async fn forward<R: Rpc>(&self, to: To, request: R) -> Result<R::Reply> {
        (R::REPLY.decode)(&self.forward_encoded(to, R::PATH, (R::REQUEST.encode)(&request)).await?)
    }

    async fn forward_encoded(&self, to: To, path: &str, message: Vec<u8>) -> Result<Bytes> {
        let reply = self.node.forward(to, [path.as_bytes(), b"\n", &message].concat().into()).await?;
        match reply.first().map(|code| Code::from_i32((*code).into())).ok_or_else(|| malformed("it is empty"))? {
            Code::Ok => Ok(reply.slice(1..)),
            code => Err(Status::new(code, String::from_utf8_lossy(&reply[1..])).into()),
        }
    }
}
