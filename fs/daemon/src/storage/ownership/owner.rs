//! Whose a data directory is, and acting as that user. Nothing that the user can write decides its groups.

use super::paths::walk;
use anyhow::{Context, ensure};
use holdfast_objstore_host::layout;
use nix::errno::Errno;
use nix::unistd::{AccessFlags, Gid, Group, Uid, User, access, getgrouplist, setgid, setgroups, setuid};
use std::ffi::CString;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

const UNIT: &str = "/etc/systemd/system/holdfast-node.service";
const NO_GROUP: u32 = 65_534;

pub struct Owner {
    pub uid: Uid,
    pub gid: Gid,
    groups: Vec<Gid>,
}

pub fn service_uid() -> Option<Uid> {
    User::from_name("holdfast").ok().flatten().map(|user| user.uid).filter(|uid| !uid.is_root())
}

impl Owner {
    /// `None` for root's directory. Everything below a directory of the packaged service counts as its own, whatever it has put there.
    /// Another user must own a file, because one who has only created the directory for root's cluster must not get its secrets.
    /// Root replaces the cluster file when it runs there, but never the lock file.
    pub fn of(dir: &Path) -> Option<Owner> {
        let service = service_uid().map(Uid::as_raw);
        let by_path = walk(dir).steps.into_iter().map(|(_, found)| found).find(|found| Some(found.uid()) == service);
        let by_file = || [layout::FILE, layout::LOCK].iter().find_map(|name| dir.join(name).symlink_metadata().ok());

        let by_lock = || {
            let (directory, lock) = (dir.metadata().ok()?, dir.join(layout::LOCK).symlink_metadata().ok()?);
            (lock.uid() == directory.uid()).then_some(directory)
        };

        let is_users = |found: &Metadata| found.uid() != 0;
        by_path.or_else(|| by_file().filter(is_users)).or_else(by_lock).filter(is_users).map(|found| Owner::of_file(&found))
    }

    /// The user who can put links into `dir`, whoever has its files. `None` for root.
    pub fn of_directory(dir: &Path) -> Option<Owner> {
        dir.metadata().ok().filter(|found| found.uid() != 0).map(|found| Owner::of_file(&found))
    }

    fn of_file(file: &Metadata) -> Owner {
        let uid = Uid::from_raw(file.uid());
        let Some(user) = User::from_uid(uid).ok().flatten() else {
            // `chown USER` leaves root's group on the files.
            return Owner { uid, gid: Gid::from_raw(if file.gid() == 0 { NO_GROUP } else { file.gid() }), groups: Vec::new() };
        };

        let mut groups = CString::new(user.name).ok().and_then(|name| getgrouplist(&name, user.gid).ok()).unwrap_or_default();
        if Some(uid) == service_uid() {
            groups.extend(groups_of_unit());
        }
        Owner { uid, gid: user.gid, groups }
    }

    /// Whether other users' directories let the owner work in `dir`. Its own do not count, because it could close them on purpose.
    pub fn can_reach(&self, dir: &Path) -> bool {
        let steps = walk(dir).steps;
        let own = steps.iter().position(|(_, found)| found.uid() == self.uid.as_raw());
        let mut above = steps[..own.unwrap_or(steps.len())].iter().filter(|(_, found)| found.is_dir());

        let allows = |path: &Path, mode| access(path, mode) != Err(Errno::EACCES);
        let check = || above.all(|(path, _)| allows(path, AccessFlags::X_OK)) && (own.is_some() || allows(dir, AccessFlags::W_OK));
        // The root of a container may be unable to change its user.
        self.on_own_thread(check).unwrap_or(false)
    }

    /// Refuses a path of the command line that leads through a link of the owner.
    pub fn refuse_links_to(&self, path: &Path) -> anyhow::Result<()> {
        for (step, found) in walk(path).steps {
            let (step, uid) = (step.display(), self.uid);
            let is_owners_link = found.is_symlink() && found.uid() == uid.as_raw();
            ensure!(!is_owners_link, "{step} is a link of user {uid}, which root does not follow; name its target; nothing was changed");
        }
        Ok(())
    }

    /// Runs `open` as the owner if that user could replace the file at `path` with a link. A file that root has already stays root's.
    pub fn writing<T: Send>(&self, path: &Path, open: impl FnOnce() -> anyhow::Result<T> + Send) -> anyhow::Result<T> {
        let is_below_owner = walk(path).steps.iter().any(|(_, found)| found.is_dir() && found.uid() == self.uid.as_raw());
        let is_roots = path.symlink_metadata().is_ok_and(|found| found.uid() == 0);

        if is_below_owner && !is_roots && self.can_reach(path) { self.on_own_thread(open)? } else { open() }
    }

    /// Changes the user of every thread. There is no way back.
    pub fn assume(&self) -> anyhow::Result<()> {
        tracing::info!("continuing as user {}, who owns the data directories", self.uid);
        let changed = setgroups(&self.groups).and_then(|()| setgid(self.gid)).and_then(|()| setuid(self.uid));
        changed.with_context(|| format!("cannot become user {}; run this command as that user", self.uid))
    }

    /// Runs `work` as the owner, while the rest of the process stays root.
    pub fn on_own_thread<T: Send>(&self, work: impl FnOnce() -> T + Send) -> nix::Result<T> {
        let groups = Vec::from_iter(self.groups.iter().map(|group| group.as_raw()));
        let as_owner = || -> nix::Result<T> {
            // SAFETY: `groups` has the stated length. Unlike libc's wrappers, the system calls change only the calling thread.
            unsafe {
                Errno::result(libc::syscall(libc::SYS_setgroups, groups.len(), groups.as_ptr()))?;
                Errno::result(libc::syscall(libc::SYS_setgid, self.gid.as_raw()))?;
                Errno::result(libc::syscall(libc::SYS_setuid, self.uid.as_raw()))?;
            }
            Ok(work())
        };
        std::thread::scope(|scope| scope.spawn(as_owner).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }
}

/// The groups that root has given the unit `holdfast-node`, such as `disk` for block devices.
fn groups_of_unit() -> Vec<Gid> {
    let mut drop_ins = Vec::from_iter(std::fs::read_dir(format!("{UNIT}.d")).into_iter().flatten().flatten().map(|entry| entry.path()));
    drop_ins.retain(|path| path.extension().is_some_and(|extension| extension == "conf"));
    drop_ins.sort();

    let mut groups = Vec::new();
    for text in [PathBuf::from(UNIT)].iter().chain(&drop_ins).filter_map(|path| std::fs::read_to_string(path).ok()) {
        for names in text.lines().filter_map(|line| line.trim().strip_prefix("SupplementaryGroups=")) {
            if names.is_empty() {
                groups.clear();
            }
            groups.extend(names.split_whitespace().filter_map(|name| Some(Group::from_name(name).ok()??.gid)));
        }
    }
    groups
}
