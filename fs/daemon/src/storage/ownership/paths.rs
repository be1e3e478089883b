//! Paths that root writes to, and that may lead through directories of the packaged service.

use super::owner::service_uid;
use anyhow::bail;
use holdfast_objstore_host::mounts::resolved;
use nix::fcntl::readlinkat;
use nix::unistd::geteuid;
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Component, Path, PathBuf};

/// The kernel's limit.
const LINKS_MAX: usize = 40;

#[derive(Default)]
pub(super) struct Walk {
    /// Every directory, link and file on the way that exists.
    pub steps: Vec<(PathBuf, Metadata)>,
    end: PathBuf,
    links: usize,
}

/// The absolute path without links. Its end need not exist. Root is refused a link that the user `holdfast` has made.
pub fn trusted_path(path: &Path) -> anyhow::Result<PathBuf> {
    let Some(service) = service_uid().filter(|_| geteuid().is_root()) else { return Ok(resolved(path)) };

    let Walk { steps, end, .. } = walk(path);
    if let Some((link, _)) = steps.iter().find(|(_, found)| found.is_symlink() && found.uid() == service.as_raw()) {
        bail!("{} is a link of the user holdfast, which root does not follow; name its target; nothing was changed", link.display());
    }
    Ok(end)
}

/// Opens the directory at a [`trusted_path`], and creates what is missing of it. It fails at a link that has appeared since.
pub fn create_directory(path: &Path) -> io::Result<File> {
    let open = |path: &Path| File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path);

    path.components().skip(1).try_fold(open(Path::new("/"))?, |parent, name| {
        let child = path_of(&parent).join(name);
        match open(&child) {
            Err(error) if error.kind() == ErrorKind::NotFound => std::fs::create_dir(&child).and_then(|()| open(&child)),
            opened => opened,
        }
    })
}

/// A path that leads to the open directory, whatever has taken its name.
pub fn path_of(dir: &File) -> PathBuf {
    format!("/proc/self/fd/{}", dir.as_raw_fd()).into()
}

pub(super) fn walk(path: &Path) -> Walk {
    let mut walk = Walk::default();
    walk.follow(&std::path::absolute(path).unwrap_or_else(|_| path.into()));
    walk
}

impl Walk {
    fn follow(&mut self, path: &Path) {
        for part in path.components() {
            match part {
                Component::CurDir => {}
                Component::ParentDir => _ = self.end.pop(),
                _ => self.step(part),
            }
        }
    }

    fn step(&mut self, part: Component<'_>) {
        self.end.push(part);
        // The owner and the target must be those of the same link.
        let Ok(opened) = File::options().read(true).custom_flags(libc::O_PATH | libc::O_NOFOLLOW).open(&self.end) else { return };
        self.steps.extend(opened.metadata().map(|found| (self.end.clone(), found)));

        if let Some(target) = readlinkat(&opened, "").ok().filter(|_| self.links < LINKS_MAX) {
            self.links += 1;
            self.end.pop();
            self.follow(Path::new(&target));
        }
    }
}
