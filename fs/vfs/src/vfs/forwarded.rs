//! The operations that one part answers alone, from the highest part down. Each is documented in its part.

use crate::delegations::locks::{LockArgs, LockReply};
use crate::loss::Loss;
use crate::losses::paths::LostPaths;
use crate::metrics::Metrics;
use crate::types::{
    AttrReply, Caller, DirItem, EntryReply, Error, HandleId, KernelFeatures, LookupReply, MknodArgs, NodeId, ReadArgs, ReadKind,
    RenameArgs, Result, Seek, SetXattrArgs, StatFs,
};
use crate::vfs::Vfs;
use bytes::Bytes;
use holdfast_meta_client::locks::Lock;
use holdfast_meta_client::{Consumer, Traffic};
use holdfast_objstore_base::load::Load;
use holdfast_objstore_proto::meta::{AccountId, Attr, Bucket, SnapshotTag, Usage, VersionUsage};
use holdfast_objstore_proto::{Code, InodeId, SessionId};
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

impl Vfs {
    delegate::delegate! {
        to self.names {
            pub async fn check_owner(&self, caller: Caller, node: NodeId) -> Result<()>;
            pub async fn unrefreshed_access(&self, node: NodeId) -> Result<Option<Attr>>;
            pub async fn getattr(&self, node: NodeId, handle: Option<HandleId>) -> Result<AttrReply>;
            pub async fn readdir(&self, node: NodeId, after: u64, fill: &mut (dyn FnMut(&DirItem) -> bool + Send)) -> Result<()>;
            pub async fn readdirplus(&self, node: NodeId, after: u64, fill: &mut (dyn FnMut(&DirItem) -> bool + Send)) -> Result<()>;
            pub async fn lookup_by_id(&self, node: NodeId) -> Result<EntryReply>;
            pub async fn link(&self, node: NodeId, new_parent: NodeId, new_name: Bytes) -> Result<EntryReply>;
            pub async fn lookup(&self, caller: Caller, parent: NodeId, name: Bytes) -> Result<LookupReply>;
            pub async fn mknod(&self, caller: Caller, a: MknodArgs) -> Result<EntryReply>;
            pub async fn symlink(&self, caller: Caller, parent: NodeId, name: Bytes, target: Bytes) -> Result<EntryReply>;
            pub async fn readlink(&self, node: NodeId) -> Result<Bytes>;
            pub async fn rename(&self, a: RenameArgs) -> Result<()>;
            pub async fn rename_for(&self, caller: Caller, a: RenameArgs) -> Result<()>;
            pub async fn rename_with_whiteout(&self, caller: Caller, a: RenameArgs) -> Result<()>;
            pub async fn statfs_at(&self, node: NodeId) -> StatFs;
            pub fn statfs(&self) -> StatFs;
            pub async fn quotas_of(&self, caller: Caller, groups: &[u32], node: NodeId) -> Result<Vec<(AccountId, Usage)>>;
            pub async fn version_usage(&self) -> VersionUsage;
            pub async fn unlink(&self, parent: NodeId, name: Bytes) -> Result<()>;
            pub async fn rmdir(&self, parent: NodeId, name: Bytes) -> Result<()>;
            pub async fn getxattr(&self, node: NodeId, name: &[u8]) -> Result<Bytes>;
            pub async fn listxattr(&self, node: NodeId, is_admin: impl FnOnce() -> bool) -> Result<Vec<Bytes>>;
            pub async fn setxattr(&self, node: NodeId, args: SetXattrArgs) -> Result<()>;
            pub async fn removexattr(&self, node: NodeId, name: Bytes) -> Result<()>;
            pub async fn creation_mode(&self, parent: NodeId, mode: u32, umask: u32) -> Result<u32>;
        }

        to self.commits {
            pub async fn flush(&self, id: HandleId) -> Result<()>;
            pub async fn fsync(&self, id: HandleId, datasync: bool) -> Result<()>;
            pub async fn fsyncdir_for(&self, caller: Caller, node: NodeId) -> Result<()>;
            pub async fn fsyncdir(&self, node: NodeId) -> Result<()>;
            pub async fn syncfs(&self) -> Result<()>;
            pub async fn syncfs_for(&self, uid: u32) -> Result<()>;
            pub async fn sync_keeping_errors(&self) -> Result<()>;
            pub async fn sync_for_user(&self, uid: u32) -> Result<()>;
            pub async fn sync_all(&self) -> Result<()>;
            pub fn stop_timeout(&self) -> Duration;
            pub fn stop_awaits_space(&self) -> bool;
            pub fn has_unsynced(&self) -> bool;
            pub fn unsynced_bytes(&self) -> u64;
            pub fn forget(&self, nodes: &[(NodeId, u64)]);
        }

        to self.reader {
            pub fn map_cache_bytes(&self) -> usize;
            pub async fn read(&self, a: ReadArgs) -> Result<Vec<Bytes>>;
            pub fn drop_blocks(&self);
            pub async fn read_for(&self, a: ReadArgs, kind: ReadKind) -> Result<Vec<Bytes>>;
            pub async fn lseek(&self, id: HandleId, offset: u64, seek: Seek) -> Result<u64>;
        }

        to self.delegations {
            pub async fn wait_for_lease(&self) -> Result<()>;
            pub fn supports_locks(&self) -> bool;
            pub async fn test_lock(&self, a: LockArgs) -> Result<Option<Lock>>;
            pub async fn set_lock(&self, a: LockArgs, interrupt: impl Future<Output = ()>) -> Result<LockReply>;
            pub fn undo_for_lock(&self, a: LockArgs) -> Option<Box<dyn FnOnce() + Send>>;
            pub async fn close_locks(&self, node: NodeId, owner: u64);
            pub async fn announce_close(&self, node: NodeId, handle: HandleId);
            pub fn may_hold_locks(&self, node: NodeId, handle: HandleId) -> bool;
            pub async fn locks_released(&self, node: NodeId, handle: HandleId);
            pub fn closed_by(&self, id: HandleId, owner: u64);
        }

        to self.kernel {
            pub fn set_kernel(&self, features: KernelFeatures);
            pub fn note_reader(&self, node: NodeId, thread: u32);
            pub fn is_append(&self, node: NodeId, offset: u64) -> bool;
            pub fn has_unrefreshed_access(&self) -> bool;
            pub fn failure_unreported(&self, node: NodeId);
            pub fn open_repeated(&self, node: NodeId);
            pub fn changed_unreported(&self, node: NodeId, name: Option<Bytes>);
        }

        to self.losses {
            pub fn author_has_heard(&self, thread: u32, error: Error);
            pub fn dropped_writes(&self) -> u64;
            pub fn set_crash_report(&self, is_pending: bool);
            pub fn last_loss_age(&self) -> Option<Duration>;
            pub fn unreadable_files(&self) -> usize;
            pub fn is_stopped(&self) -> bool;
            pub fn lost_paths(&self) -> LostPaths;
            pub fn loss(&self) -> Option<Loss>;
            pub async fn stopped(&self) -> Loss;
        }

        to self.tables {
            pub async fn reload_code(&self) -> Result<()>;
            pub fn set_notes_reads(&self, is_on: bool);
            pub fn awaits_space(&self) -> bool;
            pub fn stalls(&self) -> u64;
            pub fn dirty_bytes(&self) -> u64;
            pub fn outage_timeout(&self) -> Option<Duration>;
            pub fn is_mounted(&self) -> bool;
            pub fn set_unmounted(&self);
            pub fn is_shared(&self) -> bool;
            pub fn mounted_snapshot(&self) -> Option<SnapshotTag>;
            pub fn cache_bytes(&self) -> usize;
            pub fn session_id(&self) -> SessionId;
            pub fn lease_left(&self) -> Option<Duration>;
            pub fn sessions_ended(&self) -> u64;
            pub fn is_lease_lapsed(&self) -> bool;
            pub fn is_leased(&self) -> bool;
            pub fn traffic_by_handle(&self) -> BTreeMap<u64, (InodeId, Traffic)>;
            pub fn opener_uid(&self, handle: HandleId) -> Option<u32>;
            pub fn count_load(&self, caller: &Consumer, load: Load);
            pub fn metrics(&self) -> &Arc<Metrics>;
            pub fn bucket(&self) -> &Bucket;
            pub fn code(&self) -> Code;
            pub fn ledger(&self) -> &crate::ledger::Ledger;
        }
    }
}
