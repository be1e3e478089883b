//! The operations that one part answers alone, from the highest part down. Each is documented in its part.

use crate::delegations::locks::{LockArgs, LockReply};
use crate::loss::Loss;
use crate::metrics::Metrics;
use crate::types::{
    AttrReply, Caller, DirItem, EntryReply, Error, HandleId, KernelFeatures, LookupReply, MknodArgs, NodeId, ReadArgs, ReadKind,
    RenameArgs, Result, Seek, SetXattrArgs, StatFs,
};
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_meta_client::Traffic;
use holdfast_meta_client::locks::Lock;
use holdfast_objstore_proto::meta::{Attr, Bucket, SnapshotTag};
use holdfast_objstore_proto::{InodeId, SessionId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Vfs {
    pub async fn check_owner(&self, caller: Caller, node: NodeId) -> Result<()> {
        self.names.check_owner(caller, node).await
    }

    pub async fn unrefreshed_access(&self, node: NodeId) -> Result<Option<Attr>> {
        self.names.unrefreshed_access(node).await
    }

    pub async fn getattr(&self, node: NodeId, handle: Option<HandleId>) -> Result<AttrReply> {
        self.names.getattr(node, handle).await
    }

    pub async fn readdir(&self, node: NodeId, after: u64, fill: &mut (dyn FnMut(&DirItem) -> bool + Send)) -> Result<()> {
        self.names.readdir(node, after, fill).await
    }

    pub async fn readdirplus(&self, node: NodeId, after: u64, fill: &mut (dyn FnMut(&DirItem) -> bool + Send)) -> Result<()> {
        self.names.readdirplus(node, after, fill).await
    }

    pub async fn lookup_by_id(&self, node: NodeId) -> Result<EntryReply> {
        self.names.lookup_by_id(node).await
    }

    pub async fn link(&self, node: NodeId, new_parent: NodeId, new_name: Bytes) -> Result<EntryReply> {
        self.names.link(node, new_parent, new_name).await
    }

    pub async fn lookup(&self, caller: Caller, parent: NodeId, name: Bytes) -> Result<LookupReply> {
        self.names.lookup(caller, parent, name).await
    }

    pub async fn mknod(&self, caller: Caller, a: MknodArgs) -> Result<EntryReply> {
        self.names.mknod(caller, a).await
    }

    pub async fn symlink(&self, caller: Caller, parent: NodeId, name: Bytes, target: Bytes) -> Result<EntryReply> {
        self.names.symlink(caller, parent, name, target).await
    }

    pub async fn readlink(&self, node: NodeId) -> Result<Bytes> {
        self.names.readlink(node).await
    }

    pub async fn rename(&self, a: RenameArgs) -> Result<()> {
        self.names.rename(a).await
    }

    pub async fn rename_with_whiteout(&self, caller: Caller, a: RenameArgs) -> Result<()> {
        self.names.rename_with_whiteout(caller, a).await
    }

    pub async fn statfs_at(&self, node: NodeId) -> StatFs {
        self.names.statfs_at(node).await
    }

    pub fn statfs(&self) -> StatFs {
        self.names.statfs()
    }

    pub async fn unlink(&self, parent: NodeId, name: Bytes) -> Result<()> {
        self.names.unlink(parent, name).await
    }

    pub async fn rmdir(&self, parent: NodeId, name: Bytes) -> Result<()> {
        self.names.rmdir(parent, name).await
    }

    pub async fn getxattr(&self, node: NodeId, name: &[u8]) -> Result<Bytes> {
        self.names.getxattr(node, name).await
    }

    pub async fn listxattr(&self, node: NodeId, is_admin: impl FnOnce() -> bool) -> Result<Vec<Bytes>> {
        self.names.listxattr(node, is_admin).await
    }

    pub async fn setxattr(&self, node: NodeId, args: SetXattrArgs) -> Result<()> {
        self.names.setxattr(node, args).await
    }

    pub async fn removexattr(&self, node: NodeId, name: Bytes) -> Result<()> {
        self.names.removexattr(node, name).await
    }

    pub async fn creation_mode(&self, parent: NodeId, mode: u32, umask: u32) -> Result<u32> {
        self.names.creation_mode(parent, mode, umask).await
    }

    pub async fn flush(&self, id: HandleId) -> Result<()> {
        self.commits.flush(id).await
    }

    pub async fn fsync(&self, id: HandleId, datasync: bool) -> Result<()> {
        self.commits.fsync(id, datasync).await
    }

    pub async fn fsyncdir_for(&self, caller: Caller, node: NodeId) -> Result<()> {
        self.commits.fsyncdir_for(caller, node).await
    }

    pub async fn fsyncdir(&self, node: NodeId) -> Result<()> {
        self.commits.fsyncdir(node).await
    }

    pub async fn syncfs(&self) -> Result<()> {
        self.commits.syncfs().await
    }

    pub async fn syncfs_for(&self, uid: u32) -> Result<()> {
        self.commits.syncfs_for(uid).await
    }

    pub async fn sync_all(&self) -> Result<()> {
        self.commits.sync_all().await
    }

    pub fn stop_timeout(&self) -> Duration {
        self.commits.stop_timeout()
    }

    pub fn has_unsynced(&self) -> bool {
        self.commits.has_unsynced()
    }

    pub fn unsynced_bytes(&self) -> u64 {
        self.commits.unsynced_bytes()
    }

    pub fn forget(&self, nodes: &[(NodeId, u64)]) {
        self.commits.forget(nodes)
    }

    pub fn is_tight(&self, len: u64) -> bool {
        self.writer.is_tight(len)
    }

    pub async fn write_back_buffered(&self) {
        self.writer.write_back_buffered().await
    }

    pub fn map_cache_bytes(&self) -> usize {
        self.reader.map_cache_bytes()
    }

    pub async fn read(&self, a: ReadArgs) -> Result<Vec<Bytes>> {
        self.reader.read(a).await
    }

    pub fn drop_blocks(&self) {
        self.reader.drop_blocks();
    }

    pub async fn read_for(&self, a: ReadArgs, kind: ReadKind) -> Result<Vec<Bytes>> {
        self.reader.read_for(a, kind).await
    }

    pub async fn lseek(&self, id: HandleId, offset: u64, seek: Seek) -> Result<u64> {
        self.reader.lseek(id, offset, seek).await
    }

    pub async fn wait_for_lease(&self) -> crate::types::Result<()> {
        self.delegations.wait_for_lease().await
    }

    pub fn supports_locks(&self) -> bool {
        self.delegations.supports_locks()
    }

    pub async fn test_lock(&self, a: LockArgs) -> Result<Option<Lock>> {
        self.delegations.test_lock(a).await
    }

    pub async fn set_lock(&self, a: LockArgs, interrupt: impl Future<Output = ()>) -> Result<LockReply> {
        self.delegations.set_lock(a, interrupt).await
    }

    pub async fn close_locks(&self, node: NodeId, owner: u64) {
        self.delegations.close_locks(node, owner).await
    }

    pub async fn announce_close(&self, node: NodeId, handle: HandleId) {
        self.delegations.announce_close(node, handle).await
    }

    pub fn may_hold_locks(&self, node: NodeId, handle: HandleId) -> bool {
        self.delegations.may_hold_locks(node, handle)
    }

    pub async fn locks_released(&self, node: NodeId, handle: HandleId) {
        self.delegations.locks_released(node, handle).await
    }

    pub fn closed_by(&self, id: HandleId, owner: u64) {
        self.delegations.closed_by(id, owner)
    }

    pub fn set_kernel(&self, features: KernelFeatures) {
        self.kernel.set_kernel(features)
    }

    pub fn is_append(&self, node: NodeId, offset: u64) -> bool {
        self.kernel.is_append(node, offset)
    }

    pub fn has_unrefreshed_access(&self) -> bool {
        self.kernel.has_unrefreshed_access()
    }

    pub fn failure_unreported(&self, node: NodeId) {
        self.kernel.failure_unreported(node)
    }

    pub fn open_repeated(&self, node: NodeId) {
        self.kernel.open_repeated(node)
    }

    pub fn changed_unreported(&self, node: NodeId, name: Option<Bytes>) {
        self.kernel.changed_unreported(node, name)
    }

    pub fn author_has_heard(&self, thread: u32, error: Error) {
        self.losses.author_has_heard(thread, error)
    }

    pub fn dropped_writes(&self) -> u64 {
        self.losses.dropped_writes()
    }

    pub fn unreadable_files(&self) -> usize {
        self.losses.unreadable_files()
    }

    pub fn is_stopped(&self) -> bool {
        self.losses.is_stopped()
    }

    pub fn loss(&self) -> Option<Loss> {
        self.losses.loss()
    }

    pub async fn stopped(&self) -> Loss {
        self.losses.stopped().await
    }

    pub async fn reload_code(&self) -> Result<()> {
        self.tables.reload_code().await
    }

    pub fn dirty_bytes(&self) -> u64 {
        self.tables.dirty_bytes()
    }

    pub fn outage_timeout(&self) -> Option<Duration> {
        self.tables.outage_timeout()
    }

    pub fn is_mounted(&self) -> bool {
        self.tables.is_mounted()
    }

    pub fn set_unmounted(&self) {
        self.tables.set_unmounted()
    }

    pub fn is_shared(&self) -> bool {
        self.tables.is_shared()
    }

    pub fn mounted_snapshot(&self) -> Option<SnapshotTag> {
        self.tables.mounted_snapshot()
    }

    pub fn cache_bytes(&self) -> usize {
        self.tables.cache_bytes()
    }

    pub fn session_id(&self) -> SessionId {
        self.tables.session_id()
    }

    pub fn lease_left(&self) -> Option<Duration> {
        self.tables.lease_left()
    }

    pub fn sessions_ended(&self) -> u64 {
        self.tables.sessions_ended()
    }

    pub fn is_lease_lapsed(&self) -> bool {
        self.tables.is_lease_lapsed()
    }

    pub fn is_leased(&self) -> bool {
        self.tables.is_leased()
    }

    pub fn traffic_by_handle(&self) -> BTreeMap<u64, (InodeId, Traffic)> {
        self.tables.traffic_by_handle()
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        self.tables.metrics()
    }

    pub fn bucket(&self) -> &Bucket {
        self.tables.bucket()
    }

    pub fn ledger(&self) -> &crate::ledger::Ledger {
        self.tables.ledger()
    }
}
