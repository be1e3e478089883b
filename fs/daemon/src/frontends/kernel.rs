//! Between a vfs and the kernel above it: the vfs is made before there is a mount, so its notifications go to whatever mount comes.

use bytes::Bytes;
use holdfast_fs_fuse::{Notifier, Notify, NotifyError, Refresher, Sleeper};
use holdfast_fs_vfs::{KernelNotify, NodeId, PageInvalidation, Refreshed, Task};
use holdfast_objstore_base::BoxFuture;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// Before [`Kernel::attach`] there is no kernel that caches anything, so everything succeeds.
#[derive(Default, Clone)]
pub struct Kernel(Arc<OnceLock<(Notifier, Refresher)>>, Arc<OnceLock<Invalidator>>);

type Invalidator = Box<dyn Fn(holdfast_fs_fuse::NodeId, bool) + Send + Sync>;

impl Kernel {
    pub fn adopt(&self, mount: &holdfast_fs_fuse::Adopted) {
        self.attach(mount.notifier(), mount.refresher());
        self.1.get_or_init(|| Box::new(mount.invalidator()));
    }

    pub fn attach(&self, notifier: Notifier, refresher: Refresher) {
        if self.0.set((notifier, refresher)).is_err() {
            tracing::error!("a second mount was attached to one vfs");
        }
    }
}

/// A mount that is over caches nothing; what the kernel refuses is logged, for what it caches may then be stale.
fn done(what: &str, result: Result<(), NotifyError>) {
    if let Err(e) = result
        && e != NotifyError::Gone
    {
        tracing::warn!("{what}: {e}");
    }
}

fn when_done(what: &'static str, sent: Option<BoxFuture<'static, Result<(), NotifyError>>>) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        if let Some(sent) = sent {
            done(what, sent.await);
        }
    })
}

impl KernelNotify for Kernel {
    fn may_share_process(&self, thread: u32, other: u32) -> bool {
        // A thread that has ended may have belonged to any process.
        let exists = |path: String| std::path::Path::new(&path).exists();
        exists(format!("/proc/{thread}/task/{other}")) || !exists(format!("/proc/{other}")) || !exists(format!("/proc/{thread}"))
    }

    fn inval_inode(&self, node: NodeId, offset: i64, len: i64) -> BoxFuture<'static, ()> {
        let sent = self.0.get().map(|(n, _)| n.inval_inode(holdfast_fs_fuse::NodeId(node.0), offset, len));
        when_done("invalidating an inode", sent)
    }
    fn inval_entry(&self, parent: NodeId, name: Bytes) -> BoxFuture<'static, ()> {
        let sent = self.0.get().map(|(n, _)| n.inval_entry(holdfast_fs_fuse::NodeId(parent.0), name));
        when_done("invalidating a name", sent)
    }

    fn inval_pages(&self, node: NodeId, offset: i64, len: i64) -> PageInvalidation {
        let (sent, sleeper) = self.0.get().map(|(n, _)| n.inval_pages(holdfast_fs_fuse::NodeId(node.0), offset, len)).unzip();
        PageInvalidation {
            done: when_done("invalidating an inode", sent),
            is_asleep: Box::new(move || sleeper.as_ref().is_some_and(Sleeper::is_asleep)),
        }
    }

    fn drop_entry(&self, parent: NodeId, name: Bytes) -> BoxFuture<'static, ()> {
        when_done("dropping a name", self.0.get().map(|(n, _)| n.drop_entry(holdfast_fs_fuse::NodeId(parent.0), name)))
    }

    fn stored_size(&self, node: NodeId, thread: u32) -> BoxFuture<'static, Option<u64>> {
        match self.0.get() {
            Some((_, refresher)) => refresher.stored_size(holdfast_fs_fuse::NodeId(node.0), thread),
            None => Box::pin(std::future::ready(None)),
        }
    }

    fn inval_attrs_and_listings(&self, nodes: Vec<(NodeId, bool)>) -> BoxFuture<'static, ()> {
        let invalidator = self.1.clone();
        let all = move || {
            let Some(invalidate) = invalidator.get() else { return };
            nodes.into_iter().for_each(|(node, is_dir)| invalidate(holdfast_fs_fuse::NodeId(node.0), is_dir));
        };
        Box::pin(async { _ = tokio::task::spawn_blocking(all).await })
    }

    fn written_back(&self, node: NodeId) -> BoxFuture<'static, ()> {
        match self.0.get() {
            Some((notifier, _)) => notifier.written_back(holdfast_fs_fuse::NodeId(node.0)),
            None => Box::pin(std::future::ready(())),
        }
    }

    fn reply_stored(&self, thread: u32, age: Duration) -> BoxFuture<'static, ()> {
        Box::pin(holdfast_fs_fuse::reply_stored(thread, age))
    }

    fn refresh_inode(&self, node: NodeId, thread: u32) -> BoxFuture<'static, Refreshed> {
        match self.0.get() {
            Some((_, refresher)) => refresher.refresh(holdfast_fs_fuse::NodeId(node.0), thread),
            None => Box::pin(std::future::ready(Refreshed::Stored)),
        }
    }

    fn look_up_in_root(&self, name: Bytes) -> BoxFuture<'static, ()> {
        let looked = self.0.get().map(|(_, refresher)| refresher.look_up(&name));
        Box::pin(async move { _ = futures::future::OptionFuture::from(looked).await })
    }

    fn lineage(&self, thread: u32) -> BoxFuture<'static, Vec<Task>> {
        Box::pin(async move { tokio::task::spawn_blocking(move || holdfast_fs_fuse::lineage(thread)).await.unwrap_or_default() })
    }

    fn is_refresher(&self, thread: u32) -> bool {
        self.0.get().is_some_and(|(_, refresher)| refresher.owns(thread))
    }
}
