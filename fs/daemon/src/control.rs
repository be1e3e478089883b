//! What the control channel shows of a running cluster.

use super::data::Running;
use super::images::Answer;
use super::member::ClusterCommand;
use super::member::forward::Request;
use super::osds::{Change, settle};
use super::{metrics, status};
use crate::admin::proto::OsdRequest;
use crate::admin::server::Control;
use crate::keys::{KeyCommand, Keyring};
use crate::mount::added::MountCommand;
use futures::TryFutureExt;
use holdfast_fs_node::To;
use holdfast_meta_client::MetaError;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::{Command, Shape};
use holdfast_objstore_proto::{Code, OsdId};
use serde_json::Value;
use std::path::PathBuf;
use std::sync::Arc;

#[derive(Clone)]
pub struct Cluster {
    running: Arc<Running>,
    keyring: Arc<Keyring>,
}

impl Cluster {
    pub fn new(running: Arc<Running>, keyring: Arc<Keyring>) -> Self {
        Self { running, keyring }
    }

    /// Runs a request where the background work runs: here, or on the leader.
    fn on_leader(&self, request: Request) -> BoxFuture<'static, Answer> {
        let r = self.running.clone();
        Box::pin(async move {
            match r.member() {
                Some(member) => member.forward(To::Leader, &request).await,
                None => request.run(&r).await,
            }
        })
    }
}

impl Control for Cluster {
    fn status(&self) -> BoxFuture<'_, Value> {
        Box::pin(status::document(&self.running))
    }

    fn failure(&self) -> Option<String> {
        match self.running.member() {
            Some(member) => member.replica.as_ref()?.failure(),
            None => self.running.metadata_status().failed,
        }
    }

    fn has_leader(&self) -> bool {
        self.running.member().is_none_or(|member| member.node.is_ready())
    }

    fn sync(&self, point: String) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(crate::mount::sync(self.running.mounts(), point))
    }

    fn mount(&self, command: MountCommand) -> BoxFuture<'static, Result<Value, String>> {
        Box::pin(command.run(self.running.clone(), Arc::new(self.clone())).map_err(|e| format!("{e:#}")))
    }

    fn drop_caches(&self) -> BoxFuture<'static, Result<(), String>> {
        self.running.objects.drop_caches();
        Box::pin(std::future::ready(Ok(())))
    }

    fn create_bucket(&self, name: String, code: String) -> BoxFuture<'static, Result<(), String>> {
        let r = self.running.clone();
        Box::pin(async move {
            check_name(&name)?;
            let (default, osds) = match r.member() {
                Some(member) => member.node.current_map().await.map(|map| (map.code, map.osds.len())).map_err(|e| e.to_string())?,
                None => (r.layout.code, r.objects.osds().len()),
            };
            let code: Code = if code.is_empty() { default } else { code.parse()? };
            match &r.store {
                Some(_) if code != default => return Err(format!("the S3 store provides the redundancy, so the only code is {default}")),
                Some(_) => {}
                None => code.carried_by(osds)?,
            }
            let owner = crate::owner();
            let told = name.clone();
            r.run(Command::CreateBucket { name: name.into(), shape: Shape::Tree, code, owner, mode: 0o755 }).await.map_err(|e| match e {
                MetaError::BucketExists => format!("the bucket {told} already exists"),
                other => format!("the bucket {told} could not be created: {other}"),
            })
        })
    }

    fn delete_bucket(&self, name: String) -> BoxFuture<'static, Result<(), String>> {
        let r = self.running.clone();
        Box::pin(async move {
            r.run(Command::DeleteBucket { name: name.clone().into() }).await.map_err(|e| match e {
                MetaError::NoSuchBucket => format!("there is no bucket {name}"),
                MetaError::BucketInUse => match r.mounts().into_iter().find(|m| m.bucket == name) {
                    Some(m) => format!("the bucket {name} is mounted on {}", m.point.display()),
                    None => format!("the bucket {name} is in use"),
                },
                MetaError::BucketNotEmpty => format!("the bucket {name} is not empty: delete its objects and unfinished uploads first"),
                other => format!("the bucket {name} could not be deleted: {other}"),
            })
        })
    }

    fn osd(&self, request: OsdRequest) -> BoxFuture<'static, Result<String, String>> {
        let r = self.running.clone();
        Box::pin(async move {
            if r.store.is_some() {
                return Err("this cluster keeps its data on an S3 store and has no OSDs".into());
            }
            let id = u16::try_from(request.osd).map(OsdId).map_err(|_| format!("there is no osd.{}", request.osd))?;
            let (named, mounts) = (PathBuf::from(&request.dir), Vec::from_iter(r.mounts().into_iter().map(|m| m.point)));
            let dir = match request.dir.is_empty() {
                true => None,
                false => {
                    let settled = tokio::task::spawn_blocking(move || settle(&named, &mounts)).await;
                    Some(settled.map_err(|e| e.to_string())?.map_err(|e| format!("{e:#}"))?)
                }
            };
            let change = match (request.action.as_str(), dir) {
                ("replace", dir) => Change::Replace(id, dir, request.format),
                ("add", Some(dir)) => Change::Add(dir, request.format),
                ("drain", None) => Change::Drain(id, true),
                ("undrain", None) => Change::Drain(id, false),
                ("remove", None) => Change::Remove(id),
                (other, _) => return Err(format!("unknown OSD operation: {other}")),
            };
            r.request_change(change).await
        })
    }

    fn scrub(&self, deep: bool) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(self.on_leader(Request::Scrub { deep }).map_ok(drop))
    }

    fn meta(&self, action: String, id: u64) -> BoxFuture<'static, Answer> {
        // An older leader would report its own newest level as reached.
        if action == "upgrade" {
            let r = self.running.clone();
            return Box::pin(async move { Request::Meta { action, id }.run(&r).await });
        }
        self.on_leader(Request::Meta { action, id })
    }

    fn cluster(&self, command: ClusterCommand) -> BoxFuture<'static, Result<Value, String>> {
        let r = self.running.clone();
        Box::pin(async move {
            let member = r
                .member()
                .ok_or("this cluster is a single process; restart it with --listen ADDRESS:PORT to make it a networked cluster")?;
            command.run(member).await.map_err(|e| format!("{e:#}"))
        })
    }

    fn key(&self, command: KeyCommand) -> BoxFuture<'_, Result<Value, String>> {
        Box::pin(self.keyring.run(command).map_err(|e| format!("{e:#}")))
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(metrics::text(&self.running))
    }
}

/// A name that S3 clients can say too.
pub(crate) fn check_name(name: &str) -> Result<(), String> {
    let edge = |b: Option<u8>| b.is_some_and(|b| b.is_ascii_lowercase() || b.is_ascii_digit());
    let inner = name.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'.' || b == b'-');
    let bytes = name.as_bytes();
    if (3..=63).contains(&name.len()) && inner && edge(bytes.first().copied()) && edge(bytes.last().copied()) && !name.contains("..") {
        return Ok(());
    }
    Err(format!(
        "'{name}' is not a valid bucket name: use 3 to 63 lower-case letters, digits, dots and hyphens, with a letter or digit at \
         both ends"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_names_are_those_that_s3_takes() {
        assert!(["abc", "a.b-c", "0xyz"].iter().all(|n| check_name(n).is_ok()));
        assert!(["ab", "Abc", "-abc", "abc.", "a..b", "a_b", "a/b", &"x".repeat(64)].iter().all(|n| check_name(n).is_err()));
    }
}
