//! The disk of a client's machine, on which its mounts save archives of closed files.

use holdfast_fs_vfs::{Archives, Origin, Rescue};
use holdfast_objstore_base::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::future::ready;
use std::sync::Arc;

#[derive(Debug)]
struct Archive {
    may_return: bool,
    paths: Vec<String>,
    tar: Vec<u8>,
}

#[derive(Debug, Default)]
pub struct Machine {
    archives: Mutex<BTreeMap<String, Archive>>,
    /// The paths of every archive so far that a mount may have tried to put back.
    history: Mutex<Vec<String>>,
}

impl Machine {
    /// What `status` would name.
    pub fn paths(&self) -> Vec<String> {
        self.archives.lock().values().flat_map(|archive| archive.paths.clone()).collect()
    }

    /// All archives, one after the other.
    pub fn bytes(&self) -> Vec<u8> {
        Vec::from_iter(self.archives.lock().values().map(|archive| &archive.tar[..])).concat()
    }

    pub fn awaits_return(&self) -> bool {
        self.archives.lock().values().any(|archive| archive.may_return)
    }

    /// The paths that may have returned, without the first `skipped` ones.
    pub fn history(&self, skipped: usize) -> Vec<String> {
        self.history.lock()[skipped..].to_vec()
    }
}

impl Archives for Machine {
    fn save(&self, _: Origin, rescue: Arc<Rescue>) -> BoxFuture<'static, std::io::Result<String>> {
        let mut archive = Archive { may_return: rescue.may_return(), paths: rescue.paths(), tar: Vec::new() };
        rescue.write_archive(&mut archive.tar).expect("memory takes every write");
        if archive.may_return {
            self.history.lock().extend(rescue.paths());
        }

        let name = format!("{}-{}", rescue.name(), archive.may_return);
        self.archives.lock().insert(name.clone(), archive);
        Box::pin(ready(Ok(name)))
    }

    fn claim(&self, _: Origin) -> BoxFuture<'static, Vec<(String, Rescue)>> {
        let read = |archive: &Archive| Rescue::read_archive(&archive.tar[..]).expect("the archive is intact");
        let archives = self.archives.lock();
        let waiting = archives.iter().filter(|(_, archive)| archive.may_return);
        Box::pin(ready(Vec::from_iter(waiting.map(|(name, archive)| (name.clone(), read(archive))))))
    }

    fn remove(&self, name: String) -> BoxFuture<'static, ()> {
        self.archives.lock().remove(&name);
        Box::pin(ready(()))
    }
}
