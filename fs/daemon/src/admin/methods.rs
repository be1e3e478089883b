//! The list of all calls, and the steps that each passes: validation, the check of rights, the audit log, and the way to its place.

use super::access::Caller;
use super::audit;
use super::control::{Cluster, Control};
use super::v1::messages::SyncRequest;
use crate::api::{self, Kind, Result};
use crate::frontends::mount::added::MountCommand;
use crate::node::call::{Call, Metadata, Need, On, Place, Policy};
use crate::node::forward::Answerer;
use crate::node::keys::{copies, links, root, table, uses, withheld};
use crate::node::{LocalNode, buckets, failover, member, osds, rates, replicas, s3_settings, setting, status, topology, webhooks};
use crate::storage::cache::CacheCommand;
use holdfast_objstore_base::BoxFuture;
use std::sync::Arc;

const UNKNOWN_REQUEST: &str = "the other node does not know this request";
pub(super) const NOT_A_NODE: &str =
    "a mount cannot administer the cluster; run this command on a node, or pass --cluster and the --token-file of an admin token";

type EncodedReply<'a> = BoxFuture<'a, Result<Vec<u8>>>;
type PendingReply<'a> = BoxFuture<'a, Result<Box<dyn Reply>>>;

/// The reply of any call. The rights and the audit log use it, so that they are compiled once and not for each call.
trait Reply: Send {
    fn subject(&self) -> Option<String>;
    /// False if the reply cannot be limited to a prefix.
    fn filter(&mut self, prefix: &str) -> bool;
    fn encode(&self) -> Vec<u8>;
}

struct ReplyOf<R: Call>(R::Reply);

impl<R: Call> Reply for ReplyOf<R> {
    fn subject(&self) -> Option<String> {
        R::SUBJECT.map(|subject| subject(&self.0))
    }

    fn filter(&mut self, prefix: &str) -> bool {
        R::FILTER.map(|filter| filter(&mut self.0, prefix)).is_some()
    }

    fn encode(&self) -> Vec<u8> {
        (R::REPLY.encode)(&self.0)
    }
}

/// A [`Call`] whose request and reply are encoded.
pub struct Method {
    pub path: &'static str,
    pub policy: fn(&[u8]) -> Result<Policy>,
    /// The future does nothing before it is awaited.
    prepare: for<'a> fn(&'a Process, &[u8]) -> Result<(Policy, PendingReply<'a>)>,
    run_on: fn(&LocalNode, Vec<u8>) -> EncodedReply<'_>,
}

macro_rules! methods {
    ($($request:ty),* $(,)?) => { &[$(Method::of::<$request>()),*] };
}

/// A method of the `.proto` file without a `call!` does not compile.
pub static PUBLISHED: &[Method] = api::with_requests!(methods);
pub static UNPUBLISHED: &[Method] = methods! {
    SyncRequest, MountCommand, CacheCommand, member::tokens::CreateScopedToken,
    buckets::DescribeBucket, buckets::DescribeBuckets, buckets::ListBucketNames, setting::ChangeCode, topology::SetZone,
    osds::ReplaceOwnOsd, osds::ScanOsd, rates::GetRates, status::GetClusterStatus, status::clocks::GetClock,
    replicas::AttachReplica, replicas::ConfigureReplica, replicas::Demote, replicas::ForceDemotion, replicas::ServeReplica,
    failover::CheckFollowing, failover::CheckPromotions, failover::FinishPromotion, copies::GetCopiedKeys, copies::DropCopiedKeys,
    table::GetWholeKeys, table::ReplaceWholeKey, uses::NoteKeyUses, withheld::NoteWithheldKeys,
    table::GetChangeableKeys, table::ReplaceStoredKey, root::FollowRootKey,
    links::FindFolder, links::CountPrivateFiles,
    table::ListStoredKeys, table::StoreKey, table::DeleteStoredKey,
    status::encryption::ReportEncryption,
    table::GetKeyRows, table::StoreKeyWithPolicy, s3_settings::IsBucketConfigured,
    status::sign_in::GetRulesDigest,
    super::bandwidth::MeasureBandwidth,
    super::survey::SurveyHardware, crate::node::hardware::measure::MeasureOwnDisks,
    webhooks::StoreWebhook, webhooks::GetWebhook, webhooks::GetHealthWebhooks,
};

pub(super) fn find(path: &str) -> Result<&'static Method> {
    Ok(PUBLISHED.iter().chain(UNPUBLISHED).find(|method| method.path == path).ok_or(UNKNOWN_REQUEST)?)
}

pub(crate) fn answerer(main: tokio::runtime::Handle) -> Answerer {
    Answerer { main, run: run_on }
}

/// Runs a request of this node or another one. The node that took the call has checked the rights.
pub(super) fn run_on<'a>(node: &'a LocalNode, path: &str, message: &[u8]) -> EncodedReply<'a> {
    let reply = find(path).map(|method| (method.run_on)(node, message.into()));
    Box::pin(async move { reply?.await })
}

impl Method {
    const fn of<R: Call<Place: Route>>() -> Method {
        Method {
            path: R::PATH,
            policy: |message| Ok(admit::<R>(message)?.1),
            prepare: prepare::<R>,
            run_on: |node, message| Box::pin(async move { Ok((R::REPLY.encode)(&R::Place::run_on(node, admit::<R>(&message)?.0).await?)) }),
        }
    }

    /// The only way from a caller to a call.
    pub(super) async fn answer(&self, process: &Process, message: Vec<u8>) -> Result<Vec<u8>> {
        let (Policy { need, change, .. }, reply) = (self.prepare)(process, &message)?;
        let (caller, name) = (&process.caller, self.path.trim_start_matches(api::SERVICE_PATH));
        caller.check_call(self.path, &need).inspect_err(|_| audit::refused(caller, change.as_deref().unwrap_or(name)))?;
        let entry = change.map(|change| audit::Entry::begin(caller, change));
        let reply = reply.await;
        if let Some(entry) = entry {
            entry.end(reply.as_ref().map(|reply| reply.subject()));
        }
        let mut reply = reply?;
        if let (Need::List, Some(prefix)) = (need, caller.prefix())
            && !reply.filter(prefix)
        {
            return Err(Kind::Denied.because("permission denied: the list covers all buckets"));
        }
        Ok(reply.encode())
    }
}

fn admit<R: Call>(message: &[u8]) -> Result<(R, Policy)> {
    let mut request = (R::REQUEST.decode)(message)?;
    request.admit().map(|policy| (request, policy))
}

fn prepare<'a, R: Call<Place: Route>>(process: &'a Process, message: &[u8]) -> Result<(Policy, PendingReply<'a>)> {
    let (request, policy) = admit::<R>(message)?;
    let reply = async move { Ok(Box::new(ReplyOf::<R>(R::Place::route(process, request).await?)) as Box<dyn Reply>) };
    Ok((policy, Box::pin(reply)))
}

/// The process that takes the call, which may be a remote mount. It is the place of calls that need the frontends or the caller.
pub(crate) struct Process {
    pub control: Arc<dyn Control>,
    pub caller: Caller,
}

impl Process {
    pub fn cluster(&self) -> Result<&Cluster> {
        Ok(self.control.node().ok_or(NOT_A_NODE)?)
    }
}

impl Place for Process {
    type Context = Process;
    const IS_LEADER: bool = false;
    fn run_on<R: Call<Place = Self>>(_: &LocalNode, _: R) -> BoxFuture<'_, Result<R::Reply>> {
        Box::pin(async { Err(format!("{} cannot be forwarded", R::PATH).into()) })
    }
}

/// The way from the process that takes a call to its place.
trait Route: Place {
    fn route<R: Call<Place = Self>>(process: &Process, request: R) -> BoxFuture<'_, Result<R::Reply>> {
        Box::pin(async move { process.cluster()?.node.call(request).await })
    }
}

impl<const IS_LEADER: bool> Route for On<IS_LEADER> {}
impl Route for Metadata {}
impl Route for Process {
    fn route<R: Call<Place = Self>>(process: &Process, request: R) -> BoxFuture<'_, Result<R::Reply>> {
        request.run(process)
    }
}
