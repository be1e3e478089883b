//! The parts of a process that calls and the metrics endpoint observe.

use super::activity::{Activity, Parts};
use super::metrics;
use crate::frontends::mount::Mount;
use crate::frontends::mount::added::Mounts;
use crate::node::LocalNode;
use crate::node::keys::Keyring;
use crate::node::status::{self, merge};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_rpc::Version;
use serde_json::{Value, json};
use std::sync::{Arc, OnceLock};

/// What a process offers to administrators. A `holdfast mount` process has one too.
pub trait Control: Send + Sync + 'static {
    fn status(&self) -> BoxFuture<'_, Value>;
    /// Why the process needs a restart, if it does.
    fn failure(&self) -> Option<String>;
    fn has_leader(&self) -> bool;
    fn mounts(&self) -> Vec<Mount>;
    fn parts(&self) -> Parts<'_>;
    fn metrics(&self) -> BoxFuture<'_, String>;
    fn activity(&self) -> Activity;
    /// `None` for a `holdfast mount` process.
    fn node(&self) -> Option<&Cluster> {
        None
    }
}

#[derive(Clone)]
pub struct Cluster {
    pub node: Arc<LocalNode>,
    pub mounts: Arc<Mounts>,
    pub keyring: Arc<Keyring>,
    /// Set once the gateway serves.
    pub s3_url: Arc<OnceLock<String>>,
    pub s3_metrics: holdfast_objstore_s3::Metrics,
    pub console: Arc<super::console::State>,
}

impl Control for Cluster {
    fn status(&self) -> BoxFuture<'_, Value> {
        Box::pin(async {
            let mut document = json!(status::document(&self.node).await);
            let mounts: Vec<_> = self.mounts.list().into_iter().filter(|mount| mount.vfs.is_mounted()).map(Mount::located).collect();
            merge(&mut document, process_status(self.node.storage.layout.cluster, self.node.storage.shares.memory, &mounts));
            document["supervisor"] = json!(self.mounts.backend.supervisor.as_ref().and_then(|link| link.status()));
            merge(&mut document, json!({ "address": self.s3_url.get() }));
            for bucket in document["buckets"].as_array_mut().into_iter().flatten() {
                let point = mounts.iter().find(|mount| bucket["name"] == mount.bucket).map(|mount| mount.point.display().to_string());
                merge(bucket, json!({ "mount": point }));
            }
            document["archives"] = crate::frontends::mount::archives::status(&self.mounts.backend, &mounts).await;
            crate::frontends::mount::stopped::add_status(&mut document, &mounts);
            document
        })
    }

    fn failure(&self) -> Option<String> {
        self.node.mode.failure()
    }

    fn has_leader(&self) -> bool {
        self.node.mode.member().is_none_or(|member| member.node.is_ready())
    }

    fn mounts(&self) -> Vec<Mount> {
        self.mounts.list()
    }

    fn parts(&self) -> Parts<'_> {
        Parts { backend: &self.mounts.backend, node: Some((&self.node, &self.s3_metrics)) }
    }

    fn node(&self) -> Option<&Cluster> {
        Some(self)
    }

    fn activity(&self) -> Activity {
        self.parts().activity(&self.mounts.group.metrics)
    }

    fn metrics(&self) -> BoxFuture<'_, String> {
        Box::pin(async { metrics::text(&self.node, &status::document(&self.node).await) })
    }
}

/// The fields that every process has, including `holdfast mount`.
pub fn process_status(cluster: u128, memory: u64, mounts: &[Mount]) -> Value {
    json!({
        "cluster": format!("{cluster:032x}"),
        "version": Version::current().number,
        "commit": Version::current().commit,
        "release": Version::current().number,
        "newest_format_level": FormatLevel::NEWEST.0,
        "pid": std::process::id(),
        "memory_bytes": memory,
        "mounts": mounts.iter().map(|mount| mount.point.display().to_string()).collect::<Vec<_>>(),
        "mount_views": mounts.iter().map(|mount| json!(mount.view)).collect::<Value>(),
        "mount": mounts.first().map(Mount::status),
        "mount_syncs": mounts.iter().map(Mount::sync_status).collect::<Value>(),
        "unsafe_exports": mounts.iter().filter_map(Mount::unsafe_export).collect::<Value>(),
        "dropped_writes": mounts.iter().filter_map(Mount::dropped_writes).collect::<Value>(),
        "awaiting_space": mounts.iter().filter_map(Mount::awaiting_space).collect::<Value>(),
        "unsynced_bytes": mounts.iter().map(|mount| mount.vfs.unsynced_bytes()).sum::<u64>(),
        "codec_kernel": holdfast_objstore_ec::kernel_name(),
    })
}
