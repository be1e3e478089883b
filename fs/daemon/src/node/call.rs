//! An administrative call: the rights that its request needs, where it runs, and the function that returns its reply.

use super::LocalNode;
use crate::api::{Result, Rpc};
use holdfast_fs_node::To;
use holdfast_meta_server::Service;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::cluster::TokenId;
use std::sync::Arc;

/// Implement it with [`call!`] or [`internal_call!`].
pub(crate) trait Call: Rpc {
    type Place: Place;
    /// Removes the rows about buckets outside a prefix.
    const FILTER: Option<fn(&mut Self::Reply, &str)> = None;
    /// Names what the call has created or deleted, for the audit log.
    const SUBJECT: Option<fn(&Self::Reply) -> String> = None;

    /// Validates and normalises the request. The client runs it, and so does each node that receives the request.
    fn admit(&mut self) -> Result<Policy>;
    /// Checks no rights.
    fn run(self, context: &<Self::Place as Place>::Context) -> BoxFuture<'_, Result<Self::Reply>>;
}

/// Takes the request type, its [`Place`], the function for [`Call::run`] and the body of [`Call::admit`], which may use `?`.
macro_rules! call {
    ($request:ty, $place:ty, $run:path, |$binding:pat_param| $policy:expr $(, filter = $filter:expr)? $(, subject = $subject:expr)?) => {
        impl $crate::node::call::Call for $request {
            type Place = $place;
            $(const FILTER: Option<fn(&mut Self::Reply, &str)> = Some($filter);)?
            $(const SUBJECT: Option<fn(&Self::Reply) -> String> = Some($subject);)?
            fn admit(&mut self) -> $crate::api::Result<$crate::node::call::Policy> {
                let $binding = self;
                Ok($policy)
            }
            fn run(self, context: &<$place as $crate::node::call::Place>::Context)
            -> holdfast_objstore_base::BoxFuture<'_, $crate::api::Result<Self::Reply>> {
                Box::pin($run(self, context))
            }
        }
    };
}

/// Declares a request that only nodes send. Its name is its path, which no gRPC client can ask for. List it in `admin::methods`.
macro_rules! internal_call {
    ($(#[$doc:meta])* $name:ident { $($field:ident: $type:ty),* } => $codec:ident $reply:ty, $place:ty, $run:path) => {
        $(#[$doc])*
        #[derive(Clone, serde::Serialize, serde::Deserialize)]
        pub(crate) struct $name { $(pub $field: $type),* }
        $crate::api::rpc!(stringify!($name), postcard $name => $codec $reply);
        $crate::node::call::call!($name, $place, $run, |_| $crate::node::call::Need::Local("only nodes send it").reading());
    };
}
pub(crate) use {call, internal_call};

/// Where a call runs, and what its function receives.
pub(crate) trait Place: Sized {
    type Context;
    const IS_LEADER: bool;
    /// Runs a request that has arrived at the right node.
    fn run_on<R: Call<Place = Self>>(node: &LocalNode, request: R) -> BoxFuture<'_, Result<R::Reply>>;
}

pub(crate) struct On<const IS_LEADER: bool>;
/// The node that takes the call.
pub(crate) type AnyNode = On<false>;
/// The leader, or the single process.
pub(crate) type Leader = On<true>;
/// The leader's metadata service, after it has confirmed that it leads. The call continues if its caller disconnects.
pub(crate) struct Metadata;

impl<const IS_LEADER: bool> Place for On<IS_LEADER> {
    type Context = LocalNode;
    const IS_LEADER: bool = IS_LEADER;
    fn run_on<R: Call<Place = Self>>(node: &LocalNode, request: R) -> BoxFuture<'_, Result<R::Reply>> {
        request.run(node)
    }
}

impl Place for Metadata {
    type Context = Arc<Service>;
    const IS_LEADER: bool = true;
    fn run_on<R: Call<Place = Self>>(node: &LocalNode, request: R) -> BoxFuture<'_, Result<R::Reply>> {
        Box::pin(node.as_leader(|service| async move { request.run(&service).await }))
    }
}

impl LocalNode {
    /// Runs a request here, or forwards it if its place is the leader.
    pub fn call<R: Call>(&self, request: R) -> BoxFuture<'_, Result<R::Reply>> {
        match self.mode.member() {
            Some(member) if R::Place::IS_LEADER => Box::pin(member.forward(To::Leader, request)),
            _ => R::Place::run_on(self, request),
        }
    }

    /// Like [`LocalNode::with_service`], after the service has confirmed that it leads.
    pub async fn as_leader<T: Send + 'static, Work>(&self, work: impl FnOnce(Arc<Service>) -> Work + Send + 'static) -> Result<T>
    where
        Work: Future<Output = Result<T>> + Send + 'static,
    {
        let confirmed = self.with_service(|service| async move {
            service.confirm().await?;
            work(service).await
        });
        confirmed.await?
    }
}

/// What a call requires of a token.
pub enum Need {
    /// Any token. One with a prefix sees only the rows that [`Call::FILTER`] leaves.
    List,
    /// Any token whose prefix covers these buckets.
    ReadBuckets(Vec<String>),
    /// The same, unless it is read-only.
    ChangeBuckets(Vec<String>),
    /// The same, or a token that only obtains mounts.
    MountBuckets(Vec<String>),
    /// Like `MountBuckets`, with the buckets of this client token.
    Revoke(TokenId),
    /// Like `ChangeBuckets`, with the buckets of this client token and these others.
    ChangeToken(TokenId, Vec<String>),
    /// A replica token that names this bucket.
    Replicate(String),
    /// Any replica token.
    ReplicaToken,
    /// Any token without a prefix.
    ReadCluster,
    /// A token without limits.
    Full,
    /// No token is enough, for this reason.
    Local(&'static str),
}

pub struct Policy {
    pub need: Need,
    /// What the audit log says. `None` if the call changes nothing. Names are quoted, and secrets are left out.
    pub change: Option<String>,
    /// Running it twice has the effect and the reply of running it once.
    pub is_repeatable: bool,
}

impl Need {
    pub const OWN_MACHINE: Need = Need::Local("it concerns the node's own mounts or disks");

    pub fn read(bucket: &str) -> Need {
        Need::ReadBuckets(vec![bucket.into()])
    }
    pub fn change(bucket: &str) -> Need {
        Need::ChangeBuckets(vec![bucket.into()])
    }
    pub fn reading(self) -> Policy {
        Policy { need: self, change: None, is_repeatable: true }
    }
    /// A change that may be repeated.
    pub fn setting(self, change: impl Into<String>) -> Policy {
        Policy { need: self, change: Some(change.into()), is_repeatable: true }
    }
    pub fn changing(self, change: impl Into<String>) -> Policy {
        Policy { need: self, change: Some(change.into()), is_repeatable: false }
    }
}

/// A path in a bucket, for the audit log.
pub(super) fn quoted_path(bucket: &str, path: &[u8]) -> String {
    format!("{:?}", format!("{bucket}/{}", String::from_utf8_lossy(path)).trim_end_matches('/'))
}
