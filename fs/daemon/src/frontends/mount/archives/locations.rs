//! Chooses the directory for archives. A mount needs it during an outage, so it must not lie on Holdfast.
//!
//! The choice is made at each use, because a mount can cover a home directory at any time. It touches no network filesystem.

use holdfast_objstore_base::real::{MountLine, mounts};
use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Component, Path, PathBuf};

/// Comes before the default directory.
const VARIABLE: &str = "HOLDFAST_ARCHIVE_DIR";
const SYSTEM_DIR: &str = "/var/lib/holdfast-mounts/archives";
/// The kernel's limit for one path.
const LINKS_MAX: usize = 40;

/// From the best to the worst. A path has the worst one that it leads through.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Medium {
    Local,
    /// It may be an export of the cluster, or fail with the same network.
    Network,
    Holdfast,
}

#[derive(Debug, Clone)]
pub(super) struct Locations {
    /// In the order of preference.
    own: Vec<PathBuf>,
    /// The last resort. Any user can create it, so it counts only if it belongs to `uid` alone.
    spare: PathBuf,
    uid: u32,
    /// A stop unmounts it before it saves, but the next mount would hide what lies below it.
    pub mount_point: Option<PathBuf>,
}

impl Locations {
    pub fn of_process() -> Self {
        let named = |variable| std::env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
        let of_user = || Some(named("XDG_STATE_HOME").or_else(|| Some(named("HOME")?.join(".local/state")))?.join("holdfast/archives"));

        // SAFETY: the call has no arguments, and cannot fail.
        let uid = unsafe { libc::geteuid() };
        let default = if uid == 0 { Some(PathBuf::from(SYSTEM_DIR)) } else { of_user() };
        let mut own = Vec::from_iter(named(VARIABLE).into_iter().chain(default));
        own.dedup();

        Self { own, spare: format!("/var/tmp/holdfast-archives-{uid}").into(), uid, mount_point: None }
    }

    /// Every directory that may have archives.
    pub fn to_search(&self) -> Vec<PathBuf> {
        let mut usable = self.usable(&mounts().unwrap_or_default());
        usable.retain(|dir| *dir != self.spare || self.owns_spare());
        usable
    }

    pub fn for_saving(&self) -> io::Result<PathBuf> {
        let best = self.usable(&mounts().unwrap_or_default()).into_iter().next();
        let dir = best.ok_or_else(|| io::Error::other(format!("every directory for archives is on Holdfast; set {VARIABLE}")))?;
        if dir != self.spare {
            return Ok(dir);
        }

        DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        if !self.owns_spare() {
            return Err(io::Error::other(format!("{} is no private directory of this user; set {VARIABLE}", dir.display())));
        }
        Ok(dir)
    }

    fn owns_spare(&self) -> bool {
        fs::symlink_metadata(&self.spare).is_ok_and(|found| found.is_dir() && found.uid() == self.uid && found.mode() & 0o077 == 0)
    }

    /// The directories on the best medium, in the order of preference.
    fn usable(&self, table: &[MountLine]) -> Vec<PathBuf> {
        let point = self.mount_point.as_ref().map(|point| resolve(point, table));
        let medium_of = |dir: &Path| {
            let of = |at: &Path| if point.as_deref() == Some(at) { Medium::Holdfast } else { medium_at(at, table) };
            resolve(dir, table).ancestors().map(of).fold(Medium::Local, Medium::max)
        };

        let all = Vec::from_iter(self.own.iter().chain([&self.spare]).map(|dir| (medium_of(dir), dir)));
        let best = all.iter().map(|(medium, _)| *medium).min().filter(|best| *best != Medium::Holdfast);
        all.into_iter().filter(|(medium, _)| Some(*medium) == best).map(|(_, dir)| dir.clone()).collect()
    }
}

/// `Local` unless another kind of filesystem is mounted at that very path.
fn medium_at(at: &Path, table: &[MountLine]) -> Medium {
    match table.iter().rfind(|line| line.at == at).map(|line| line.fs_type.as_str()) {
        Some("fuse.holdfast" | "fuseblk.holdfast") => Medium::Holdfast,
        Some("nfs" | "nfs4" | "cifs" | "smb3") => Medium::Network,
        _ => Medium::Local,
    }
}

/// Follows the symbolic links of an absolute path, up to the first filesystem that is not local.
fn resolve(path: &Path, table: &[MountLine]) -> PathBuf {
    let (mut reached, mut rest, mut links) = (PathBuf::new(), path.to_owned(), 0);
    loop {
        let mut parts = rest.components();
        match parts.next() {
            None => return reached,
            Some(Component::ParentDir) => _ = reached.pop(),
            Some(part) => reached.push(part),
        }
        rest = parts.as_path().to_owned();
        if medium_at(&reached, table) != Medium::Local {
            return reached.join(rest);
        }

        if let Some(target) = fs::read_link(&reached).ok().filter(|_| links < LINKS_MAX) {
            reached.pop();
            (rest, links) = (target.join(&rest), links + 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::real::parse_mounts;
    use std::os::unix::fs::{PermissionsExt, symlink};

    fn scratch(name: &str) -> PathBuf {
        let dir = std::env::temp_dir().canonicalize().unwrap().join(format!("holdfast-{name}-{}", std::process::id()));
        fs::create_dir_all(&dir).unwrap();
        dir
    }

    fn table(mounts: &[(&Path, &str)]) -> Vec<MountLine> {
        let lines = mounts.iter().map(|(at, fs_type)| format!("2 1 0:9 / {} rw - {fs_type} source rw\n", at.display()));
        parse_mounts(&String::from_iter(lines))
    }

    #[test]
    fn a_directory_on_holdfast_is_never_used_and_one_on_a_server_only_without_a_local_one() {
        let top = scratch("locations");
        let [home, cluster, spare] = ["home", "cluster", "spare"].map(|name| top.join(name));
        symlink("spare/../cluster/alice", &home).unwrap();
        let own = home.join(".local/state");
        let locations = Locations { own: vec![own.clone()], spare: spare.clone(), uid: 0, mount_point: None };
        let usable = |of_home, of_other| locations.usable(&table(&[(cluster.as_path(), of_home), (top.join("other").as_path(), of_other)]));

        assert_eq!(usable("ext4", "fuse.holdfast"), [own.as_path(), spare.as_path()]);
        for fs_type in ["fuse.holdfast", "fuseblk.holdfast", "nfs4"] {
            assert_eq!(usable(fs_type, "ext4"), [spare.as_path()], "{fs_type}");
        }

        let unmounted = Locations { mount_point: Some(home.clone()), ..locations.clone() };
        assert_eq!(unmounted.usable(&[]), [spare.as_path()]);

        let diskless = |below: &Path| locations.usable(&table(&[(Path::new("/"), "nfs4"), (below, "fuse.holdfast")]));
        assert_eq!((diskless(&home), diskless(&top)), (vec![spare.clone()], Vec::new()));
        fs::remove_dir_all(top).unwrap();
    }

    #[test]
    fn the_spare_directory_counts_only_if_it_is_private() {
        let top = scratch("spare");
        let mine = Locations { own: Vec::new(), spare: top.join("spare"), ..Locations::of_process() };
        assert!(mine.to_search().is_empty());
        assert_eq!(mine.for_saving().unwrap(), mine.spare);
        assert_eq!(mine.to_search(), [mine.spare.as_path()]);

        symlink(&mine.spare, top.join("link")).unwrap();
        for foreign in [Locations { uid: mine.uid + 1, ..mine.clone() }, Locations { spare: top.join("link"), ..mine.clone() }] {
            assert!(foreign.to_search().is_empty() && foreign.for_saving().is_err());
        }
        fs::set_permissions(&mine.spare, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(mine.to_search().is_empty() && mine.for_saving().is_err());
        fs::remove_dir_all(top).unwrap();
    }
}
