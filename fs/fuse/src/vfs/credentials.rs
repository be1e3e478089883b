//! A caller's right to keep set-ID bits. FUSE requests carry neither capabilities nor supplementary groups, so /proc supplies them.

use holdfast_fs_vfs::Caller;

const CAP_FSETID: u64 = 1 << 4;

pub(super) struct Credentials {
    privileged: bool,
    groups: Vec<u32>,
}

impl Credentials {
    /// A caller in another PID namespace is judged by the ids in its request alone.
    pub fn of(caller: Caller) -> Self {
        let status = std::fs::read(format!("/proc/{}/status", caller.pid)).unwrap_or_default();
        let status = String::from_utf8_lossy(&status);
        let field = |name: &str| status.lines().find_map(|line| line.strip_prefix(name)).unwrap_or_default().trim();
        let capabilities = u64::from_str_radix(field("CapEff:"), 16).unwrap_or(CAP_FSETID);
        Self {
            // Any user has capabilities in a user namespace of their own.
            privileged: caller.uid == 0 && capabilities & CAP_FSETID != 0,
            groups: field("Groups:").split(' ').filter_map(|gid| gid.parse().ok()).chain([caller.gid]).collect(),
        }
    }

    pub fn may_keep_sgid(&self, gid: u32) -> bool {
        self.privileged || self.groups.contains(&gid)
    }

    /// The mode of a file in group `gid` after the caller has changed its data.
    pub fn mode_after_write(&self, mode: u32, gid: u32) -> u32 {
        if self.privileged {
            mode
        } else if mode & libc::S_IXGRP == 0 && self.may_keep_sgid(gid) {
            mode & !libc::S_ISUID
        } else {
            mode & !(libc::S_ISUID | libc::S_ISGID)
        }
    }
}
