//! The local storage as `fs/node` sees it.

use crate::api::Codec;
use crate::node::forward::Answerer;
use crate::node::hardware::NodeHardware;
use crate::node::{LocalNode, health, upkeep};
use crate::storage::Storage;
use crate::storage::files::{self, NodeFile};
use crate::storage::osds::OsdSet;
use bytes::Bytes;
use holdfast_fs_node::osds::{Roots, growth};
use holdfast_fs_node::{Background, LevelStep, LocalOsd, Machine, Sealed};
use holdfast_meta_server::Replica;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::cluster::{ClusterMap, Secret};
use holdfast_objstore_proto::disks::DiskReport;
use holdfast_objstore_repair::ScrubStore;
use parking_lot::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};

pub struct LocalMachine {
    pub osds: Arc<OsdSet>,
    pub file: Mutex<NodeFile>,
    pub node: OnceLock<Weak<LocalNode>>,
    answerer: Answerer,
    replica: Option<Arc<Replica>>,
    roots: Arc<Roots>,
    scrubs: Arc<dyn ScrubStore>,
    unconfirmed: Arc<AtomicBool>,
    /// The node was started with a forced key file.
    is_forced: bool,
    /// Held while the identity or the map is written.
    writing: Arc<Mutex<()>>,
}

impl LocalMachine {
    pub fn new(storage: &Storage, file: NodeFile, is_forced: bool, replica: Option<Arc<Replica>>, answerer: Answerer) -> Self {
        Self {
            osds: storage.osds.clone(),
            file: Mutex::new(file),
            node: OnceLock::new(),
            answerer,
            replica,
            roots: storage.roots.clone(),
            scrubs: upkeep::scrub_file(storage.osds.clone()),
            unconfirmed: storage.unconfirmed.clone(),
            is_forced,
            writing: Arc::default(),
        }
    }

    pub async fn update_identity(self: &Arc<Self>, change: impl FnOnce(&mut NodeFile)) -> anyhow::Result<()> {
        change(&mut self.file.lock());
        let this = self.clone();
        self.write(move |osds| {
            let file = this.file.lock().clone();
            files::store(&osds.layout(), osds.disk(), files::IDENTITY, &file)
        })
        .await
    }

    async fn write(&self, job: impl FnOnce(&OsdSet) -> anyhow::Result<()> + Send + 'static) -> anyhow::Result<()> {
        let (osds, writing) = (self.osds.clone(), self.writing.clone());
        let written = tokio::task::spawn_blocking(move || {
            let _one = writing.lock();
            job(&osds)
        });
        written.await?
    }
}

fn store_map(osds: &OsdSet, map: &ClusterMap) -> anyhow::Result<()> {
    let layout = osds.layout();
    files::store(&layout, osds.disk(), files::MAP, map)?;
    if !layout.is_replicated() && map.nodes.iter().any(|(id, node)| node.voter && *id != layout.node()) {
        osds.rewrite(|layout| {
            layout.member.iter_mut().for_each(|own| own.replicated = true);
            Ok(())
        })?;
    }
    Ok(())
}

impl Machine for LocalMachine {
    fn osds(&self) -> Vec<LocalOsd> {
        self.osds.list().iter().map(|osd| LocalOsd::of(osd, osd.lack())).collect()
    }

    fn disk_reports(&self) -> Vec<DiskReport> {
        self.osds.disk_reports()
    }

    fn store_map(&self, map: Arc<ClusterMap>) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.write(move |osds| store_map(osds, &map)).await.map_err(|e| format!("{e:#}")) })
    }

    fn store_level(&self, step: LevelStep, level: FormatLevel) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move { self.osds.clone().take_level_step(step, level).await.map_err(|e| format!("{e:#}")) })
    }

    fn admin(&self, request: Bytes) -> BoxFuture<'_, Result<Bytes, String>> {
        Box::pin(async move {
            let node = self.node.get().and_then(Weak::upgrade).ok_or("the node is starting or stopping; try again")?;
            self.answerer.answer(node, request).await
        })
    }

    fn hardware(&self) -> Result<Bytes, String> {
        let node = self.node.get().and_then(Weak::upgrade).ok_or("the node is starting or stopping; try again")?;
        Ok((Codec::json().encode)(&NodeHardware::of(&node)).into())
    }

    fn metadata_disk_tolerance(&self) -> u32 {
        self.replica.as_ref().map_or(0, |replica| growth::disk_tolerance(&self.osds.layout(), &replica.local().local_copies()))
    }

    fn probe_metadata(&self) -> BoxFuture<'_, holdfast_objstore_base::disk::Result<()>> {
        Box::pin(self.osds.watch.probe_home())
    }

    fn replica_remedy(&self) -> String {
        self.node.get().and_then(Weak::upgrade).map(|node| health::remedy(&node)).unwrap_or_default()
    }

    fn replica_dir(&self) -> Option<String> {
        Some(self.osds.layout().home().display().to_string())
    }

    fn s3_keys(&self) -> Option<Secret> {
        let file = self.file.lock();
        files::seal(file.sealing.for_root(&file.keys), &file.keys).inspect_err(|e| tracing::warn!("cannot seal the S3 keys: {e:#}")).ok()
    }

    fn examine_authority(&self, stored: &Secret) -> Sealed {
        let file = self.file.lock();
        if file.sealing.current.open(&stored.0).is_ok() {
            return Sealed::WithCurrentKey;
        }

        // On etcd, a node that has missed a later rotation can win an election while its forced file is still configured.
        let may_force = self.is_forced && (self.osds.layout().backends.etcd.is_none() || self.unconfirmed.load(Ordering::Acquire));
        match file.authority.as_ref().and_then(|authority| files::seal(&file.sealing.current, authority).ok()) {
            Some(replacement) if file.sealing.needs_retired(&stored.0) => Sealed::WithRetiredKey { replacement },
            Some(replacement) if may_force => Sealed::WithLostKey { replacement },
            _ => Sealed::WithUnknownKey,
        }
    }

    fn scrubs(&self) -> Arc<dyn ScrubStore> {
        self.scrubs.clone()
    }

    fn unconfirmed(&self) -> Arc<AtomicBool> {
        self.unconfirmed.clone()
    }

    fn on_lead(&self, background: &Background) {
        let layout = self.osds.layout();
        if layout.backends.etcd.is_some() {
            background.service.make_snapshots(background.packs.clone(), self.roots.clone(), background.packs.code());
        } else if !layout.is_replicated() {
            self.roots.attach(&background.repair);
            background.service.make_snapshots(background.packs.clone(), self.roots.clone(), layout.code);
        }
    }
}
