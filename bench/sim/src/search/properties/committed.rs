//! Kept and Ordered without a crash: after each program, the committed state must be one that the loss of all mounts may leave.
//!
//! A real crash rarely falls into the second in which a broken promise shows. This check reads the leader's maps, and recalls nothing.

use crate::Broken;
use crate::cluster::name;
use crate::content;
use crate::search::model::{Cells, Doubts, Found, Place, Tree, site_of};
use crate::search::run::Run;
use holdfast_fs_node::Background;
use holdfast_meta_core::read;
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::{MappedExtent, MetaError};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::timeout;

/// Longer files and the bulk sets are left to the audits, because reading them after every program would dominate a run.
const FILE_BYTES_MAX: u64 = 512 << 10;
pub const BULK_PREFIX: &str = "m/k";
/// A fault that begins during the reads can block them.
const READ_TIME_MAX: Duration = Duration::from_secs(2);

#[derive(PartialEq)]
struct Map {
    size: u64,
    extents: Vec<MappedExtent>,
}

/// The last map and contents of each path.
type Known = BTreeMap<(Place, String), (Map, Cells)>;

/// The reference state and the committed maps of one bucket, at one instant.
struct Moment {
    tree: Tree,
    maps: BTreeMap<String, Map>,
    doubts: Doubts,
}

/// Returns only with a failure.
pub async fn watch(run: &Run) -> Broken {
    let mut known = Known::new();
    loop {
        run.state_changed.notified().await;
        for place in BTreeSet::from_iter(run.clients.all().iter().map(|mount| mount.place)) {
            if let Ok(Some(Err((promise, why)))) = timeout(READ_TIME_MAX, check(run, place, &mut known)).await {
                return (promise, format!("if all mounts of place {place} were lost now: {why}"));
            }
        }
    }
}

/// `None` if the state cannot be read now.
async fn check(run: &Run, place: Place, known: &mut Known) -> Option<Result<(), Broken>> {
    let site = run.site(site_of(place));
    // A read would find a damaged disk before the product's own probes do.
    if !run.is_calm() || !site.hurt.borrow().is_empty() {
        return None;
    }
    let leader = site.background()?;
    let Moment { mut tree, maps, doubts } = capture(run, &leader, place)?;
    let mut found = Found::new();
    for (path, map) in maps {
        let cells = match known.get(&(place, path.clone())) {
            Some((old, cells)) if *old == map => cells.clone(),
            _ => match content::read(0, &fetch(&leader, &map).await?) {
                Ok(cells) => Cells::from(cells),
                Err(why) => return Some(Err(("right bytes", format!("{path}: {why}")))),
            },
        };
        known.insert((place, path.clone()), (map, cells.clone()));
        found.insert(path, (None, cells));
    }
    run.count("committed states judged");
    Some(tree.audit(&found, &doubts, &mut 0))
}

/// The committed bytes of a file of at most one chunk, as of the call. `None` if they cannot be read now.
pub async fn contents(run: &Run, place: Place, path: &str) -> Option<Vec<u8>> {
    let site = run.site(site_of(place));
    let leader = site.background().filter(|_| site.hurt.borrow().is_empty())?;
    let bucket = leader.service.bucket(&run.primary_name(place)?).ok()?.id;
    let (attr, _) = leader.service.read(|kv| read::resolve(kv, bucket, &name(path))).ok()?.ok()?;
    let map = Map { size: attr.size, extents: leader.service.committed_extents(attr.ino, 0..1).ok()? };
    timeout(READ_TIME_MAX, fetch(&leader, &map)).await.ok()?
}

fn capture(run: &Run, leader: &Background, place: Place) -> Option<Moment> {
    let _gate = run.gates[place].try_read().ok()?;
    let service = &leader.service;
    let bucket = service.bucket(&run.primary_name(place)?).ok()?.id;
    let now_ns = run.doubts().now_ns;
    let model = run.model.borrow();
    let whole = &model.buckets[&place].tree;
    let mut tree = Tree { is_unknown: whole.is_unknown, expiry_ns: whole.expiry_ns, ..Tree::default() };
    let mut maps = BTreeMap::new();
    for (path, state) in whole.names.iter().filter(|(path, _)| !path.starts_with(BULK_PREFIX)) {
        match service.read(|kv| read::resolve(kv, bucket, &name(path))).ok()? {
            Ok((attr, _)) if attr.size > FILE_BYTES_MAX => continue,
            Ok((attr, _)) => {
                maps.insert(path.clone(), Map { size: attr.size, extents: service.committed_extents(attr.ino, 0..1).ok()? });
            }
            Err(MetaError::NotFound) => {}
            Err(_) => return None,
        }
        tree.files.extend(state.files().map(|file| (file, whole.files[&file].clone())));
        tree.names.insert(path.clone(), state.clone());
    }
    Some(Moment { tree, maps, doubts: Doubts { lost: (0..model.sessions.len()).collect(), now_ns } })
}

/// `None` if a stripe has been deleted or packed meanwhile.
async fn fetch(leader: &Background, map: &Map) -> Option<Vec<u8>> {
    let mut bytes = vec![0; map.size as usize];
    for extent in &map.extents {
        let range = extent.stripe_offset..extent.stripe_offset + extent.len;
        let data = match &extent.inline {
            Some(inline) => inline[range.start as usize..range.end as usize].to_vec(),
            None => leader.packs.objects.read(&extent.stripe, range).await.ok()?.concat(),
        };
        let start = bytes.len().min(extent.offset as usize);
        let len = data.len().min(bytes.len() - start);
        bytes[start..start + len].copy_from_slice(&data[..len]);
    }
    Some(bytes)
}
