//! The directory in which a remote mount saves the closed files that it could not commit.
//!
//! An archive is named `CLUSTER/BUCKET-ROOT-TOKEN-TIME-SESSION`, with one of the endings below. A mount claims one by renaming it, and
//! locks it for as long as it works on it. The claim of a mount that has died thus passes to the next one.

mod locations;

use super::Mount;
use crate::frontends::Backend;
use crate::storage::encryption::Encryption;
use holdfast_fs_vfs::{Archives, Origin, Rescue};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::cluster::TokenId;
use locations::Locations;
use parking_lot::Mutex;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File, OpenOptions};
use std::io::{self, BufReader, BufWriter};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Its files wait for a mount to put them back.
const WAITING: &str = ".waiting.tar";
const CLAIMED: &str = ".claimed.tar";
/// Its files wait for a person.
const STAYING: &str = ".tar";
const UNFINISHED: &str = ".unfinished";

/// `status` reads this many archives, and names this many paths of each.
const LISTED_MAX: usize = 20;
const PATHS_MAX: usize = 100;

#[derive(Clone)]
pub(crate) struct ArchiveDirectory {
    locations: Locations,
    cluster: u128,
    /// `None` for the mounts of a node.
    token: Option<TokenId>,
    encryption: Arc<Encryption>,
    /// The archives that this mount has claimed, by their path.
    locks: Arc<Mutex<BTreeMap<String, File>>>,
}

impl std::fmt::Debug for ArchiveDirectory {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ArchiveDirectory").field("locations", &self.locations).finish_non_exhaustive()
    }
}

impl ArchiveDirectory {
    /// Touches no file. The directory is created with the first archive.
    pub fn new(cluster: u128, token: Option<TokenId>, encryption: Arc<Encryption>) -> Self {
        Self { locations: Locations::of_process(), cluster, token, encryption, locks: Arc::default() }
    }

    /// For the mount at `point`.
    pub fn of_mount(mut self, point: &Path) -> Self {
        self.locations.mount_point = Some(point.to_owned());
        self
    }

    /// Each cluster has a directory of its own, because the mounts of two clusters may have different disk keys.
    fn own_dir(&self, location: &Path) -> PathBuf {
        location.join(format!("{:032x}", self.cluster))
    }

    fn existing_dirs(&self) -> Vec<PathBuf> {
        self.locations.to_search().iter().map(|location| self.own_dir(location)).filter(|dir| dir.is_dir()).collect()
    }

    /// Encrypts the directory if it is new, and unlocks it otherwise.
    fn unlock(&self, dir: &Path) -> io::Result<()> {
        self.encryption.protect(dir).map_err(|refusal| io::Error::other(refusal.reason()))
    }

    fn prefix(&self, origin: Origin) -> String {
        format!("{}-{}-{}-", origin.bucket.0, origin.root.0, self.token.map_or("node".into(), |token| token.0.to_string()))
    }

    fn write(&self, origin: Origin, rescue: &Rescue) -> io::Result<String> {
        let dir = self.own_dir(&self.locations.for_saving()?);
        if !dir.is_dir() {
            // The parents may be shared with other files of the package.
            dir.parent().map_or(Ok(()), fs::create_dir_all)?;
            DirBuilder::new().recursive(true).mode(0o700).create(&dir)?;
        }
        self.unlock(&dir)?;

        let path = |ending| dir.join(format!("{}{}{ending}", self.prefix(origin), rescue.name()));
        let (unfinished, finished) = (path(UNFINISHED), path(if rescue.may_return() { WAITING } else { STAYING }));
        let file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&unfinished)?;
        let finish = || {
            file.try_lock()?;
            rescue.write_archive(BufWriter::new(&file))?;
            file.sync_all()?;
            fs::rename(&unfinished, &finished)
        };
        finish().inspect_err(|_| _ = fs::remove_file(&unfinished))?;

        // Any of the directories may be new. One above the user's own may be unreadable.
        File::open(&dir)?.sync_all()?;
        dir.ancestors().skip(1).take(4).filter_map(|above| File::open(above).ok()).for_each(|above| _ = above.sync_all());

        let name = finished.display().to_string();
        if rescue.may_return() {
            self.locks.lock().insert(name.clone(), file);
        }
        Ok(name)
    }

    fn claim_all(&self, dir: &Path, origin: Origin) -> Vec<(String, Rescue)> {
        if let Err(error) = self.unlock(dir) {
            tracing::warn!(%error, "the archives of closed files cannot be read");
        }

        let mut claimed = Vec::new();
        for name in names_in(dir).into_iter().filter(|name| name.starts_with(&self.prefix(origin))) {
            let Some(stem) = name.strip_suffix(WAITING).or_else(|| name.strip_suffix(CLAIMED)) else { continue };
            match self.claim_one(&dir.join(&name), &dir.join(format!("{stem}{CLAIMED}"))) {
                Ok(archive) => claimed.extend(archive),
                Err(error) => tracing::warn!(%error, archive = name, "an archive of closed files cannot be read"),
            }
        }
        claimed
    }

    /// `None` if another mount has the archive.
    fn claim_one(&self, path: &Path, claimed: &Path) -> io::Result<Option<(String, Rescue)>> {
        let locked = File::open(path).and_then(|file| {
            file.try_lock()?;
            fs::rename(path, claimed).map(|()| file)
        });
        let file = match locked {
            Err(error) if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::WouldBlock) => return Ok(None),
            locked => locked?,
        };

        let (name, rescue) = (claimed.display().to_string(), Rescue::read_archive(BufReader::new(&file))?);
        self.locks.lock().insert(name.clone(), file);
        Ok(Some((name, rescue)))
    }

    async fn list(&self) -> Vec<Value> {
        self.blocking(|me| {
            let all = me.existing_dirs().into_iter().flat_map(|dir| names_in(&dir).into_iter().map(move |name| (dir.join(&name), name)));
            let listed = all.filter(|(_, name)| name.ends_with(STAYING)).take(LISTED_MAX);
            listed.map(|(path, name)| describe(&path, name.ends_with(WAITING) || name.ends_with(CLAIMED))).collect()
        })
        .await
    }

    fn blocking<T: Send + 'static>(&self, work: impl FnOnce(Self) -> T + Send + 'static) -> BoxFuture<'static, T> {
        let me = self.clone();
        Box::pin(async move {
            match tokio::task::spawn_blocking(move || work(me)).await {
                Ok(result) => result,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime is shutting down.
                Err(_) => std::future::pending().await,
            }
        })
    }
}

/// In order.
fn names_in(dir: &Path) -> Vec<String> {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    let mut names = Vec::from_iter(entries.filter_map(|entry| entry.file_name().into_string().ok()));
    names.sort_unstable();
    names
}

fn describe(path: &Path, may_return: bool) -> Value {
    let read = File::open(path).and_then(|file| Rescue::read_paths(BufReader::new(file)));
    let error = read.as_ref().err().map(ToString::to_string);
    let mut paths = read.unwrap_or_default();
    let count = paths.len();

    paths.truncate(PATHS_MAX);
    json!({ "archive": path.display().to_string(), "may_return": may_return, "count": count, "paths": paths, "error": error })
}

/// The cluster's archives on this machine, and the closed files that `mounts` have only in memory. It needs a mount.
pub(crate) async fn status(backend: &Backend, mounts: &[Mount]) -> Value {
    let Some(directory) = backend.archives.as_ref().filter(|_| !mounts.is_empty()) else { return json!([]) };
    let mut entries = directory.list().await;

    let mut paths = Vec::from_iter(mounts.iter().flat_map(|mount| mount.vfs.unsaved_paths()));
    let count = paths.len();
    paths.truncate(PATHS_MAX);
    entries.extend((count > 0).then(|| json!({ "archive": null, "may_return": false, "count": count, "paths": paths, "error": null })));
    entries.into()
}

impl Archives for ArchiveDirectory {
    fn save(&self, origin: Origin, rescue: Arc<Rescue>) -> BoxFuture<'static, io::Result<String>> {
        self.blocking(move |me| me.write(origin, &rescue))
    }

    fn claim(&self, origin: Origin) -> BoxFuture<'static, Vec<(String, Rescue)>> {
        self.blocking(move |me| me.existing_dirs().iter().flat_map(|dir| me.claim_all(dir, origin)).collect())
    }

    fn remove(&self, name: String) -> BoxFuture<'static, ()> {
        self.blocking(move |me| {
            let removed = fs::remove_file(&name).and_then(|()| Path::new(&name).parent().map_or(Ok(()), |dir| File::open(dir)?.sync_all()));
            if let Some(error) = removed.err().filter(|error| error.kind() != io::ErrorKind::NotFound) {
                tracing::warn!(%error, archive = name, "an archive that is no longer needed cannot be removed");
            }
            me.locks.lock().remove(&name);
        })
    }
}
