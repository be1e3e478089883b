//! Opening the OSDs at a start, side by side. One whose device hangs or is slow is waited for only as long as the others cannot do without it.
//!
//! What always holds: an OSD is opened once; one that comes late is taken in with what it has, unless another has its place by then.
//! What it leaves out: taking it in (`fs/daemon`).

use super::osd::{self, Opened, Opening, Resource, Unopened};
use super::state::OsdState;
use super::{device, open_files, room};
use crate::layout::{Layout, OsdPlace, Standing};
use crate::silent;
use holdfast_objstore_base::disk::Disk;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::real::probe::{Contents, contents};
use holdfast_objstore_proto::sentences::OSD_OFFLINE;
use holdfast_objstore_proto::{DeviceId, OsdId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// How long those may take that the code can do without.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long the others may: then the start goes on with what there is.
const LAST: Duration = Duration::from_secs(600);

/// How often an OSD that could not be opened on a full filesystem looks for free space, and how much it waits for.
const SPACE_CHECK_EVERY: Duration = Duration::from_secs(1);
const SPACE_BYTES_MIN: u64 = 1 << 20;

/// OSDs that come later, each once.
pub type Late = mpsc::UnboundedReceiver<(OsdId, PathBuf, Result<Opened, String>)>;

/// Opens every OSD that is there; a lost or a late one stands in its place with the reason.
pub async fn open(layout: &Layout, disk: Arc<RealDisk>, memory: u64) -> anyhow::Result<(Vec<OsdState>, Late)> {
    let parts = room::parts(layout, &disk)?;
    let of: BTreeMap<OsdId, Option<DeviceId>> = layout.osds.iter().map(|(id, path)| (*id, device_of(layout, &disk, *id, path))).collect();
    // One that does not answer is on another.
    let on_several = of.values().collect::<BTreeSet<_>>().len() > 1 || layout.member.is_some();
    if on_several {
        disk.never_in_place();
    }
    let (tell, mut late) = mpsc::unbounded_channel();
    let (whole, waiting) = (Arc::new(layout.clone()), Arc::new(Mutex::new(BTreeMap::new())));
    let short_of_space = Arc::new(Notify::new());
    // The first shortage of this process that an OSD has met. It ends the startup. Later it only delays that OSD.
    let shortage = Arc::new(OnceLock::<String>::new());
    for (id, path) in layout.osds.clone() {
        if layout.is_offline(id) {
            continue;
        }
        let (layout, disk, tell, part) = (whole.clone(), disk.clone(), tell.clone(), parts.get(&id).copied());
        let (waiting, short_of_space) = (waiting.clone(), short_of_space.clone());
        let shortage = shortage.clone();
        tokio::spawn(async move {
            let mut opened = open_one(&layout, disk.clone(), memory, id, &path, part).await;
            while let Err(Unopened { why, lacks: Some(resource) }) = &opened {
                if *resource == Resource::OfProcess {
                    shortage.get_or_init(|| {
                        tracing::error!("{id} cannot be opened yet: {why}");
                        format!("cannot open {id}, whose disk is not at fault: {why}")
                    });
                }
                waiting.lock().insert(id, format!("{why}; it rejoins when its filesystem has free space"));
                short_of_space.notify_one();
                tokio::select! {
                    () = free_space(&disk, &path) => {}
                    () = tell.closed() => return,
                }
                let part = room::parts(&layout, &disk).map_or(part, |parts| parts.get(&id).copied());
                opened = open_one(&layout, disk.clone(), memory, id, &path, part).await;
            }
            // Nobody may want it any more.
            drop(tell.send((id, path, opened.map_err(|e| e.why))));
        });
    }
    drop(tell);
    for dir in layout.dirs.iter().filter(|d| layout.is_on_devices() && disk.silent(d).is_some()) {
        // A folder for metadata: no OSD waits for it.
        silent::wait_for(&disk, dir.clone())?;
    }
    let begun = Instant::now();
    let offline = layout.osds.iter().filter(|(id, _)| layout.is_offline(*id));
    let mut opened: BTreeMap<_, _> = offline.map(|(id, _)| (*id, Err(OSD_OFFLINE.to_string()))).collect();
    while opened.len() < layout.osds.len() {
        let silent = |id: &OsdId| of[id].is_none();
        if layout.osds.iter().all(|(id, _)| opened.contains_key(id) || silent(id) || waiting.lock().contains_key(id)) {
            break;
        }
        let there = opened.values().filter(|o: &&Result<Opened, String>| o.is_ok()).count();
        let limit = if there + usize::from(layout.metadata_parity()) >= layout.osds.len() { PATIENCE } else { LAST };
        let next = tokio::select! {
            next = timeout_at(begun + limit, late.recv()) => next.ok().flatten(),
            () = short_of_space.notified() => continue,
        };
        let Some((id, _, one)) = next else { break };
        opened.insert(id, one);
    }
    if let Some(why) = shortage.get() {
        anyhow::bail!("{why}");
    }
    open_files::require_for_metadata(layout, &*disk)?;
    // One that is lost now may come back, or be replaced, on another.
    let several = on_several || opened.values().any(Result::is_err) || !waiting.lock().is_empty();
    if several {
        disk.never_in_place();
    }
    let state = |(id, path): &(OsdId, PathBuf)| {
        let life = layout.place(*id).map(|p| p.life.clone()).unwrap_or_default();
        let state = match opened.remove(id) {
            Some(Ok(o)) => OsdState::open(*id, path.clone(), o, several, life.filling),
            Some(Err(_)) if life.is_offline() => OsdState::offline(*id, path.clone()),
            Some(Err(why)) => OsdState::lost(*id, path.clone(), why),
            None if let Some(why) = waiting.lock().remove(id) => OsdState::awaiting_space(*id, path.clone(), why),
            None if of[id].is_none() => OsdState::late(
                *id,
                path.clone(),
                format!("{} has not answered since the start: it is taken back when it does", path.display()),
            ),
            None => OsdState::late(*id, path.clone(), format!("{} is slow and still being opened: it is taken in then", path.display())),
        };
        state.drain(life.state == Standing::Draining);
        state.written_off_if(life.failed)
    };
    Ok((layout.osds.iter().map(state).collect(), late))
}

/// Waits until the filesystem of `path` has free space, or cannot be measured.
async fn free_space(disk: &Arc<RealDisk>, path: &Path) {
    loop {
        tokio::time::sleep(SPACE_CHECK_EVERY).await;
        let (disk, path) = (disk.clone(), path.to_path_buf());
        if !matches!(tokio::task::spawn_blocking(move || disk.space(&path)).await, Ok(Ok(space)) if space.free < SPACE_BYTES_MIN) {
            return;
        }
    }
}

/// What an OSD is lost with. `None`: it does not answer.
fn device_of(layout: &Layout, disk: &RealDisk, id: OsdId, path: &Path) -> Option<DeviceId> {
    let dir = layout.place(id).map_or(path, |p| &layout.dirs[p.dir]);
    disk.silent(path).is_none().then(|| device::of_osd(dir, path))
}

async fn open_one(
    layout: &Layout,
    disk: Arc<RealDisk>,
    memory: u64,
    id: OsdId,
    path: &Path,
    part: Option<u64>,
) -> Result<Opened, Unopened> {
    let place = layout.place(id).cloned().ok_or("it has no place".to_string())?;
    let mut part = part;
    if let Some(root) = disk.silent(path) {
        answered(&disk, root, &place).await?;
        part = room::parts(layout, &disk).map_err(|e| format!("{e:#}"))?.get(&id).copied();
    }
    let device = device_of(layout, &disk, id, path).ok_or("it does not answer".to_string())?;
    let cache_bytes = memory / 16 / layout.osds.len() as u64;
    let with = Opening { cluster: layout.cluster, disk, part, cache_bytes, device };
    osd::open_one(id, path, &place.life, with).await
}

/// Waits until the device of a folder, or a block device, answers; from then on it is there.
async fn answered(disk: &Arc<RealDisk>, root: PathBuf, place: &OsdPlace) -> Result<(), String> {
    let (tell, told) = oneshot::channel();
    let (disk, device) = (disk.clone(), place.device.clone());
    // No runtime waits for this thread.
    let waiting = std::thread::Builder::new().name("silent".into()).spawn(move || {
        let there = match device {
            None => {
                let unlocked = disk.unlock(&root);
                drop(silent::try_write(&root));
                disk.detach_device(&root);
                unlocked.map(drop).map_err(|e| e.to_string())
            }
            Some(id) => match contents(&root) {
                Ok(Contents::Volume(found)) if u128::from_str_radix(&id, 16) == Ok(found) => {
                    disk.attach_device(&root).map(drop).map_err(|e| e.to_string())
                }
                Ok(_) => Err(format!("{} holds something else by now", root.display())),
                Err(e) => Err(format!("{}: {e}", root.display())),
            },
        };
        drop(tell.send(there));
    });
    waiting.map_err(|e| e.to_string())?;
    told.await.map_err(|e| e.to_string())?
}
