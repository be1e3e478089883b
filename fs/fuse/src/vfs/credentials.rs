//! A caller's rights to keep set-ID bits, to list `trusted` attributes and to use an inode.
//!
//! FUSE requests carry neither capabilities nor supplementary groups, so /proc supplies them.

use holdfast_fs_vfs::Caller;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::{Attr, InodeFlags, USER_GROUPS_MAX, User};

const CAP_DAC_OVERRIDE: u64 = 1 << 1;
const CAP_DAC_READ_SEARCH: u64 = 1 << 2;
const CAP_FSETID: u64 = 1 << 4;
const CAP_SYS_ADMIN: u64 = 1 << 21;

pub(super) struct Credentials {
    caller: Caller,
    /// `None` if /proc does not show the credentials of the request. Overlayfs, for one, borrows those of the user who mounted it.
    capabilities: Option<u64>,
    /// The thread has CAP_FSETID in its own user namespace, and the request is its own or root's.
    has_fsetid: bool,
    groups: Vec<u32>,
}

impl Credentials {
    /// A caller in another PID namespace is judged by the ids in its request alone.
    pub fn of(caller: Caller) -> Self {
        let status = std::fs::read(format!("/proc/{}/status", caller.pid)).unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        let capabilities = u64::from_str_radix(field("CapEff:"), 16).unwrap_or(CAP_FSETID);
        let filesystem_uid = field("Uid:").split_whitespace().nth(3).and_then(|uid| uid.parse().ok());
        Self {
            caller,
            capabilities: (filesystem_uid == Some(caller.uid)).then_some(capabilities),
            has_fsetid: (caller.uid == 0 || filesystem_uid == Some(caller.uid)) && capabilities & CAP_FSETID != 0,
            groups: field("Groups:").split(' ').filter_map(|gid| gid.parse().ok()).chain([caller.gid]).collect(),
        }
    }

    /// Whether the caller has CAP_SYS_ADMIN in the user namespace of this process.
    pub fn is_admin(&self) -> bool {
        self.capabilities.map_or(self.caller.uid == 0, |capabilities| capabilities & CAP_SYS_ADMIN != 0 && self.is_in_our_namespace())
    }

    /// Any user has capabilities in a user namespace of their own.
    fn is_in_our_namespace(&self) -> bool {
        let namespace = |process: &str| std::fs::read_link(format!("/proc/{process}/ns/user"));
        namespace(&self.caller.pid.to_string()).map_or(self.caller.uid == 0, |its| namespace("self").is_ok_and(|ours| ours == its))
    }

    /// Whether the caller's capabilities count for a file. Its user namespace must map the file's owner and group.
    fn is_capable_of(&self, attr: &Attr) -> bool {
        let maps =
            |file: &str, id| std::fs::read_to_string(format!("/proc/{}/{file}", self.caller.pid)).is_ok_and(|map| is_mapped(&map, id));
        self.is_in_our_namespace() || maps("uid_map", attr.uid) && maps("gid_map", attr.gid)
    }

    /// Whether the mode denies `rights`, whatever the ACL says. A caller that /proc does not show may be in any group.
    pub fn is_denied(&self, attr: &Attr, rights: u32) -> bool {
        let (group, other) = (attr.mode >> 3, attr.mode);
        let granted = if self.caller.uid == attr.uid {
            attr.mode >> 6
        } else if self.capabilities.is_none() || attr.flags.intersects(InodeFlags::ACCESS_ACL) {
            group | other
        } else if self.groups.contains(&attr.gid) {
            group
        } else {
            other
        };
        let may_override = || self.capabilities.unwrap_or(0) & (CAP_DAC_OVERRIDE | CAP_DAC_READ_SEARCH) != 0 && self.is_capable_of(attr);
        granted & rights != rights && !may_override()
    }

    /// The caller as the leader's checks of a restore need it. It has reached the directory `top`.
    pub fn user(&self, top: InodeId) -> User {
        // Without a match in /proc, the further groups may be another user's.
        let further = if self.capabilities.is_some() { &self.groups[..] } else { &[] };
        User {
            uid: self.caller.uid,
            groups: Vec::from_iter([self.caller.gid].iter().chain(further).copied().take(USER_GROUPS_MAX)),
            has_all_groups: self.capabilities.is_some() && further.len() < USER_GROUPS_MAX,
            is_root: self.caller.uid == 0 && self.capabilities.is_none_or(|capabilities| capabilities & CAP_DAC_OVERRIDE != 0),
            top,
        }
    }

    pub fn may_keep_sgid(&self, attr: &Attr) -> bool {
        self.groups.contains(&attr.gid) || self.has_fsetid && self.is_capable_of(attr)
    }

    /// The mode of a file after the caller has changed its data. As in Linux, no other namespace's capability keeps set-user-ID.
    pub fn mode_after_write(&self, attr: &Attr) -> u32 {
        if self.has_fsetid && self.is_in_our_namespace() {
            attr.mode
        } else if attr.mode & libc::S_IXGRP == 0 && self.may_keep_sgid(attr) {
            attr.mode & !libc::S_ISUID
        } else {
            attr.mode & !(libc::S_ISUID | libc::S_ISGID)
        }
    }
}

/// Each line of `map` has the first id of a range in that namespace, the first in the reader's, and the length.
fn is_mapped(map: &str, id: u32) -> bool {
    map.lines().any(|line| {
        let mut numbers = line.split_whitespace().skip(1).map_while(|number| number.parse::<u32>().ok());
        numbers.next().zip(numbers.next()).is_some_and(|(first, count)| id >= first && id - first < count)
    })
}
