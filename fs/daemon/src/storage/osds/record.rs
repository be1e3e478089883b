//! Writing the cluster file to every data folder while the cluster serves.
//!
//! What always holds: the folder with the metadata's state has it when this is answered, and so has every other one whose device answers; one that hangs
//! keeps nobody for long, and is not written to again before it has answered.

use super::reserve;
use holdfast_fs_node::osds::{ClusterFiles, Told};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_host::layout::{self, FILE, Layout, State};
use holdfast_objstore_host::mounts::mounted_at;
use holdfast_objstore_host::state::OsdState;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

/// How long the other folders may take once the first has it.
const OTHERS: Duration = Duration::from_secs(2);

/// How long the first may take: whoever waits for this also keeps the state from being moved away from there.
const HOME: Duration = Duration::from_secs(15);

pub(super) struct Files {
    pub disk: Arc<RealDisk>,
    /// Folders, by index, whose cluster file is being written.
    pub writing: Arc<Mutex<BTreeSet<usize>>>,
}

impl ClusterFiles for Files {
    fn mounted_at(&self, path: &Path) -> Option<PathBuf> {
        mounted_at(path)
    }

    /// Blocks for [`HOME`] at most.
    fn record(&self, layout: &Layout, osds: &[Arc<OsdState>], told: Told) -> anyhow::Result<()> {
        let shared = Arc::new(layout.clone());
        let (answer, answers) = mpsc::channel();
        let (mut home, mut open) = (None, Vec::new());
        let silent = |index: usize| format!("{} does not answer", layout.dirs[index].display());
        for (index, dir) in layout.dirs.iter().enumerate() {
            if told == Told::Renewed && layout.is_idle(index) {
                continue;
            }
            if dir == layout.home() {
                home = Some(index);
            }
            if !self.writing.lock().insert(index) {
                anyhow::ensure!(home != Some(index), "{}", silent(index));
                tracing::warn!("{} keeps an older {FILE}: it has not answered yet", dir.display());
                continue;
            }
            let (layout, disk, writing, answer) = (shared.clone(), self.disk.clone(), self.writing.clone(), answer.clone());
            let thread = std::thread::Builder::new().name("cluster file".into()).spawn(move || {
                let written = write(&layout, &disk, index, told);
                writing.lock().remove(&index);
                // Nobody may wait any more.
                let _ = answer.send((index, written));
            });
            match thread {
                Ok(_) => open.push(index),
                Err(e) => {
                    self.writing.lock().remove(&index);
                    return Err(e.into());
                }
            }
        }
        let mut until = Instant::now() + if home.is_some() { HOME } else { OTHERS };
        while !open.is_empty() {
            let Ok((index, written)) = answers.recv_timeout(until.saturating_duration_since(Instant::now())) else {
                anyhow::ensure!(!home.is_some_and(|home| open.contains(&home)), "{}", silent(home.unwrap_or_default()));
                open.iter().for_each(|i| tracing::warn!("{}, which keeps an older {FILE}", silent(*i)));
                break;
            };
            if home == Some(index) {
                until = Instant::now() + OTHERS;
            }
            written?;
            open.retain(|i| *i != index);
        }
        self.tell_devices(&shared, osds);
        Ok(())
    }
}

fn write(layout: &Layout, disk: &RealDisk, index: usize, told: Told) -> anyhow::Result<()> {
    let is_home = layout.dirs[index] == layout.home();
    match told {
        Told::Changed if is_home => reserve::spend_on(layout, disk, || layout.write_to(disk, index, State::Ready))?,
        Told::Changed => layout.write_to(disk, index, State::Ready)?,
        Told::Renewed => layout.renew_in(disk, index)?,
    }

    if is_home {
        reserve::keep(layout, disk);
    }
    Ok(())
}

impl Files {
    /// OSDs on block devices have a copy, once the folder has the file: none of them is ever ahead of it. Blocks for [`OTHERS`] at most.
    fn tell_devices(&self, layout: &Arc<Layout>, osds: &[Arc<OsdState>]) {
        // A full folder keeps an older file.
        let has = || layout::read(&*self.disk, layout.home()).is_ok_and(|file| file.is_some_and(|f| f.epoch == layout.epoch));
        if layout.places.iter().all(|p| p.device.is_none()) || !has() {
            return;
        }
        let (answer, answers) = mpsc::channel();
        let on_device = |id: u16| layout.places.iter().any(|p| p.id == id && p.device.is_some());
        let mut asked = 0;
        for state in osds.iter().filter(|s| on_device(s.id.0) && s.was_open() && s.failure().is_none()).cloned() {
            // Beside the numbers of folders.
            let number = usize::from(state.id.0) + layout.dirs.len();
            if !self.writing.lock().insert(number) {
                continue;
            }
            let (layout, disk, writing, answer) = (layout.clone(), self.disk.clone(), self.writing.clone(), answer.clone());
            let told = std::thread::Builder::new().name("cluster file".into()).spawn(move || {
                if let Err(e) = layout.write_copy(&*disk, &state.path) {
                    tracing::warn!("{} keeps an older copy of {FILE}: {e:#}", state.id);
                }
                writing.lock().remove(&number);
                // Nobody may wait any more.
                let _ = answer.send(());
            });
            match told {
                Ok(_) => asked += 1,
                Err(_) => drop(self.writing.lock().remove(&number)),
            }
        }
        let until = Instant::now() + OTHERS;
        for _ in 0..asked {
            if answers.recv_timeout(until.saturating_duration_since(Instant::now())).is_err() {
                return;
            }
        }
    }
}
