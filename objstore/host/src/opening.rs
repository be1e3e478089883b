//! Opening the OSDs at a start, side by side. One whose device hangs or is slow is waited for only as long as the others cannot do without it.
//!
//! What always holds: an OSD is opened once; one that comes late is taken in with what it has, unless another has its place by then.
//! What it leaves out: taking it in (`fs/daemon`).

use super::osd::{self, Opened, Opening};
use super::state::OsdState;
use super::{device, room};
use crate::layout::{Layout, OsdPlace, Standing};
use crate::silent;
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_base::real::probe::{Contents, contents};
use holdfast_objstore_proto::{DeviceId, OsdId};
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{mpsc, oneshot};
use tokio::time::{Instant, timeout_at};

/// How long those may take that the code can do without.
const PATIENCE: Duration = Duration::from_secs(30);

/// How long the others may: then the start goes on with what there is.
const LAST: Duration = Duration::from_secs(600);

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
    let whole = Arc::new(layout.clone());
    for (id, path) in layout.osds.clone() {
        let (layout, disk, tell, part) = (whole.clone(), disk.clone(), tell.clone(), parts.get(&id).copied());
        tokio::spawn(async move {
            let opened = open_one(&layout, disk, memory, id, &path, part).await;
            // Nobody may want it any more.
            drop(tell.send((id, path, opened)));
        });
    }
    drop(tell);
    for dir in layout.dirs.iter().filter(|d| layout.is_on_devices() && disk.silent(d).is_some()) {
        // A folder for metadata: no OSD waits for it.
        silent::wait_for(&disk, dir.clone())?;
    }
    let (begun, mut opened) = (Instant::now(), BTreeMap::new());
    while opened.len() < layout.osds.len() {
        let silent = |id: &OsdId| of[id].is_none();
        if layout.osds.iter().all(|(id, _)| opened.contains_key(id) || silent(id)) {
            break;
        }
        let there = opened.values().filter(|o: &&Result<Opened, String>| o.is_ok()).count();
        let next = match there + layout.code.m as usize >= layout.osds.len() {
            true => timeout_at(begun + PATIENCE, late.recv()).await.ok().flatten(),
            false => timeout_at(begun + LAST, late.recv()).await.ok().flatten(),
        };
        let Some((id, _, one)) = next else { break };
        opened.insert(id, one);
    }
    // One that is lost now may come back, or be replaced, on another.
    let several = on_several || opened.values().any(Result::is_err);
    if several {
        disk.never_in_place();
    }
    let state = |(id, path): &(OsdId, PathBuf)| {
        let life = layout.place(*id).map(|p| p.life.clone()).unwrap_or_default();
        let state = match opened.remove(id) {
            Some(Ok(o)) => OsdState::open(*id, path.clone(), o, several, life.filling),
            Some(Err(why)) => OsdState::lost(*id, path.clone(), why),
            None if of[id].is_none() => OsdState::late(
                *id,
                path.clone(),
                format!("{} has not answered since the start: it is taken back when it does", path.display()),
            ),
            None => OsdState::late(*id, path.clone(), format!("{} is slow and still being opened: it is taken in then", path.display())),
        };
        state.drain(life.state == Standing::Draining);
        state
    };
    Ok((layout.osds.iter().map(state).collect(), late))
}

/// What an OSD is lost with. `None`: it does not answer.
fn device_of(layout: &Layout, disk: &RealDisk, id: OsdId, path: &Path) -> Option<DeviceId> {
    let dir = layout.place(id).map_or(path, |p| &layout.dirs[p.dir]);
    disk.silent(path).is_none().then(|| device::of_osd(dir, path))
}

async fn open_one(layout: &Layout, disk: Arc<RealDisk>, memory: u64, id: OsdId, path: &Path, part: Option<u64>) -> Result<Opened, String> {
    let place = layout.place(id).cloned().ok_or("it has no place")?;
    let mut part = part;
    if let Some(root) = disk.silent(path) {
        answered(&disk, root, &place).await?;
        part = room::parts(layout, &disk).map_err(|e| format!("{e:#}"))?.get(&id).copied();
    }
    let device = device_of(layout, &disk, id, path).ok_or("it does not answer")?;
    let cache_bytes = memory / 16 / layout.osds.len() as u64;
    let with = Opening { cluster: layout.cluster, disk, part, cache_bytes, device, level: layout.level.clone() };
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
                drop(silent::try_write(&root));
                disk.detach_device(&root);
                Ok(())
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
