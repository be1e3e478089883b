//! Extended attribute requests. The kernel has checked the caller's permissions.

use super::credentials::Credentials;
use super::{VfsAdapter, node, reply};
use crate::op;
use crate::reply::Reply;
use bytes::Bytes;
use holdfast_fs_vfs::{Caller, Error, Result, SetXattrArgs};
use holdfast_objstore_proto::meta::{AccountId, QuotaBasis, Usage, VersionUsage, XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL, XattrCondition};

/// A buffer size of 0 asks for the length.
fn sized(value: Bytes, buffer: u32) -> Reply {
    match value.len() as u32 {
        len if buffer == 0 => Reply::XattrSize(len),
        len if len > buffer => Reply::Err(libc::ERANGE),
        _ => Reply::data(value),
    }
}

/// One quota, with the field names of `holdfast quota list --owners --json`.
fn quota_json(&(account, usage): &(AccountId, Usage), versions: VersionUsage) -> String {
    let (kind, id) = match account {
        AccountId::Bucket => ("bucket", None),
        AccountId::Directory(_) => ("directory", None),
        AccountId::Owner(owner) => (owner.kind(), owner.id().map(u64::from)),
    };
    let [id, bytes_max, files_max] = [id, usage.limits.bytes, usage.limits.files].map(|n| n.map_or("null".into(), |n| n.to_string()));
    let used = format!(r#""bytes":{},"files":{}"#, usage.used.bytes, usage.used.files);

    let VersionUsage { amount, basis } = if account == AccountId::Bucket { versions } else { VersionUsage::default() };
    let live_only = if basis == QuotaBasis::LiveOnly { r#","live_only":true"# } else { "" };
    let mut json = format!(r#"{{"kind":"{kind}","id":{id},{used},"quota":{{"bytes":{bytes_max},"files":{files_max}{live_only}}}"#);
    if amount.files > 0 {
        json.push_str(&format!(r#","versions":{{"bytes":{},"files":{}}}"#, amount.bytes, amount.files));
    }
    json + "}"
}

impl VfsAdapter {
    /// The value of `XATTR_QUOTA`. It depends on the caller, and is never listed.
    pub(super) async fn report_quotas(&self, caller: Caller, o: op::Getxattr) -> Reply {
        let groups = Credentials::of(caller).user(self.vfs.inode_number(node(o.ino))).groups;
        let quotas = self.vfs.quotas_of(caller, &groups, node(o.ino)).await;
        let versions = if quotas.is_ok() { self.vfs.version_usage().await } else { VersionUsage::default() };

        reply(quotas, |quotas| {
            let rows = Vec::from_iter(quotas.iter().map(|quota| quota_json(quota, versions)));
            sized(format!("[{}]", rows.join(",")).into(), o.size)
        })
    }

    pub(super) async fn getxattr(&self, o: op::Getxattr) -> Reply {
        reply(self.vfs.getxattr(node(o.ino), &o.name).await, |value| sized(value, o.size))
    }

    pub(super) async fn listxattr(&self, caller: Caller, o: op::Listxattr) -> Reply {
        reply(self.vfs.listxattr(node(o.ino), || Credentials::of(caller).is_admin()).await, |names| {
            sized(names.iter().flat_map(|name| name.iter().copied().chain([0])).collect(), o.size)
        })
    }

    pub(super) async fn setxattr(&self, caller: Caller, o: op::Setxattr) -> Result<()> {
        let condition = match o.flags {
            0 => XattrCondition::Always,
            libc::XATTR_CREATE => XattrCondition::IfAbsent,
            libc::XATTR_REPLACE => XattrCondition::IfPresent,
            _ => return Err(Error::Invalid),
        };
        self.check_acl_owner(caller, o.ino, &o.name).await?;
        let clear_sgid = o.name == XATTR_ACCESS_ACL && {
            let attr = self.vfs.current_attr(node(o.ino)).await?;
            attr.mode & libc::S_ISGID != 0 && !Credentials::of(caller).may_keep_sgid(&attr)
        };
        self.vfs.setxattr(node(o.ino), SetXattrArgs { name: o.name, value: o.value, condition, clear_sgid }).await
    }

    pub(super) async fn removexattr(&self, caller: Caller, o: op::Removexattr) -> Result<()> {
        self.check_acl_owner(caller, o.ino, &o.name).await?;
        self.vfs.removexattr(node(o.ino), o.name).await
    }

    async fn check_acl_owner(&self, caller: Caller, ino: op::NodeId, name: &[u8]) -> Result<()> {
        if [XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL].contains(&name) { self.vfs.check_owner(caller, node(ino)).await } else { Ok(()) }
    }
}
