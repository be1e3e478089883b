//! Runs the operator's commands on whichever process leads.

use super::model::{BUCKETS, Place, site_of};
use super::run::Run;
use super::site::{PATIENCE, poll};
use crate::cluster::name;
use crate::{Broken, stuck};
use bytes::Bytes;
use holdfast_fs_node::Background;
use holdfast_meta_client::{MetaError, MetaResult, MetaService, NoEvents};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::meta::{Command, Owner, Reply, Shape};
use std::sync::Arc;
use std::time::Duration;
use tokio::time::sleep;

const ATTEMPTS: usize = 60;

/// Runs one command in a session of its own.
pub async fn submit(service: &Service, command: Command) -> MetaResult<Reply> {
    let meta = service.connect("admin", false, Arc::new(NoEvents)).await?;
    let reply = meta.submit(command).await;
    meta.close_session().await;
    reply
}

/// Runs one command that only the service may send.
pub async fn propose(service: &Service, command: Command) -> MetaResult<()> {
    if let Reply::Error(error) = service.propose(command).await? { Err(error) } else { Ok(()) }
}

impl Run {
    /// Repeats `command` until its outcome is known. An interrupted attempt may have taken effect, so a refusal proves nothing.
    pub async fn command<T>(&self, site: usize, command: impl AsyncFn(&Background) -> MetaResult<T>) -> Result<MetaResult<T>, Broken> {
        let (site, mut last) = (self.site(site), String::new());
        for _ in 0..ATTEMPTS {
            let leader = site.leader().await?;
            let is_leading = || site.background().is_some_and(|now| Arc::ptr_eq(&now, &leader));
            let answer = tokio::select! {
                biased;
                answer = Box::pin(command(&leader)) => is_leading().then_some(answer),
                replaced = poll(PATIENCE, || (!is_leading()).then_some(())) => replaced.map(|()| None).ok_or_else(|| stuck("a command hangs"))?,
            };

            match answer {
                None => {}
                Some(Err(
                    e @ (MetaError::NotLeader
                    | MetaError::OutcomeUnknown(_)
                    | MetaError::Retry(_)
                    | MetaError::Evicted
                    | MetaError::Failed(_)),
                )) => {
                    last = e.to_string();
                }
                Some(answer) => return Ok(answer.inspect_err(|error| self.note(format_args!("refused: {error}")))),
            }
            sleep(Duration::from_secs(2)).await;
        }
        Err(stuck(format!("a command keeps failing: {last}")))
    }

    /// Reads the leader's state once every earlier command has been applied.
    pub async fn query<T>(&self, site: usize, read: impl Fn(&Service) -> MetaResult<T>) -> Result<MetaResult<T>, Broken> {
        self.command(site, async |leader| leader.service.confirm().await.and_then(|()| read(&leader.service))).await
    }

    pub fn bucket_name(&self, place: Place) -> Option<Bytes> {
        self.model.borrow().buckets.get(&place).map(|bucket| name(&bucket.name))
    }

    /// The name of a bucket that takes writes.
    pub fn primary_name(&self, place: Place) -> Option<Bytes> {
        self.bucket_name(place).filter(|_| !self.model.borrow().buckets[&place].is_replica)
    }

    pub async fn create_bucket(&self, place: Place, shape: Shape) -> Result<(), Broken> {
        let (code, owner) = (self.site(site_of(place)).setup.code, Owner { uid: 0, gid: 0 });
        let create = Command::CreateBucket { name: name(BUCKETS[place % 10]), shape, code, owner, mode: 0o755 };
        match self.command(site_of(place), async |leader| submit(&leader.service, create.clone()).await).await? {
            Ok(_) | Err(MetaError::BucketExists) => Ok(()),
            Err(error) => Err(stuck(format!("a bucket cannot be created: {error}"))),
        }
    }
}
