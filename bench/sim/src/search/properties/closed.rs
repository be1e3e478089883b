//! Kept for closed new files: while its mount's process lives, such a file is whole in the bucket, or an archive has the rest of it.
//!
//! No fault excuses its loss. The promise ends with the next change of the file, and when another session changes one of its names.

use crate::clients::Machine;
use crate::content::{self, CELL, WriteId};
use crate::search::actions::faults;
use crate::search::model::{ANY, Author, Cells, FileId, Found, Model, Name, Outcome, Place, Tree, site_of};
use crate::search::mounts::{MOUNTS, Mount};
use crate::search::properties::space::may_be_full;
use crate::search::run::Run;
use crate::search::site::poll;
use crate::{Broken, stuck};
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

const JUDGED: &str = "closed new files judged";
const RETURNED: &str = "closed new files that have returned";
const ARCHIVED: &str = "closed new files found in an archive";
pub const EVENTS: [&str; 3] = [JUDGED, RETURNED, ARCHIVED];

/// Several attempts fit into this time.
const RETURN_TIME: Duration = Duration::from_secs(90);

/// The machine of one mount. Each process has its own, so no later mount puts files back.
struct Seat {
    place: Place,
    machine: Arc<Machine>,
    /// The reference state knows this many paths of the machine's history.
    noted: usize,
}

/// By the number of the process.
#[derive(Default)]
pub struct Machines(RefCell<BTreeMap<usize, Seat>>);

impl Machines {
    pub fn add(&self, process: usize, place: Place) -> Arc<Machine> {
        let machine = Arc::<Machine>::default();
        self.0.borrow_mut().insert(process, Seat { place, machine: machine.clone(), noted: 0 });
        machine
    }

    pub fn of(&self, mount: &Mount) -> Option<Arc<Machine>> {
        self.0.borrow().get(&mount.number).map(|seat| seat.machine.clone())
    }

    /// A file that returns passes the earlier changes that stay lost.
    pub fn note_returns(&self, model: &mut Model) {
        for (process, seat) in self.0.borrow_mut().iter_mut() {
            let paths = seat.machine.history(seat.noted);
            seat.noted += paths.len();
            let Some(bucket) = model.buckets.get_mut(&seat.place).filter(|_| !paths.is_empty()) else { continue };

            let (tree, sessions) = (&mut bucket.tree, &model.sessions);
            let is_own = |author: Option<Author>| author.is_some_and(|author| sessions[author].process == *process);
            let files = BTreeSet::from_iter(paths.iter().filter_map(|path| tree.names.get(path)).flat_map(Name::files));
            for (_, file) in tree.files.iter_mut().filter(|(id, _)| files.contains(*id)) {
                file.changes.iter_mut().for_each(|change| change.has_passed |= is_own(change.author));
            }
            for change in tree.names.values_mut().flat_map(|name| &mut name.changes) {
                change.has_passed |= is_own(change.author) && change.what.iter().flatten().any(|file| files.contains(file));
            }
        }
    }
}

/// Waits until no running mount can put anything back. A mount whose files find no space is killed.
pub async fn await_returns(run: &Run) -> Result<(), Broken> {
    let is_returning = |slot: &usize| {
        run.clients.running(*slot).and_then(|mount| run.clients.machines.of(&mount)).is_some_and(|machine| machine.awaits_return())
    };
    if !(0..MOUNTS).any(|slot| is_returning(&slot)) {
        return Ok(());
    }

    poll(RETURN_TIME, || (0..MOUNTS).all(|slot| !is_returning(&slot)).then_some(())).await;
    for mount in (0..MOUNTS).filter(is_returning).filter_map(|slot| faults::strike(run, slot)) {
        if !may_be_full(run, site_of(mount.place)) {
            return Err(stuck(format!("the closed files of {} neither return nor stay in their archive", mount.address)));
        }
        mount.access.power.cut();
    }
    run.await_sessions().await
}

/// Judges what an audit has `found`, before `tree` adopts it.
pub fn check(run: &Run, tree: &Tree, found: &Found) -> Result<(), Broken> {
    let (doubts, mounts) = (run.doubts(), run.clients.all());
    for (id, file) in tree.files.iter().filter(|_| !tree.is_unknown) {
        let Some(author) = file.keeper() else { continue };
        let process = run.model.borrow().sessions[author].process;
        let Some(machine) = mounts.iter().find(|mount| mount.number == process).and_then(|mount| run.clients.machines.of(mount)) else {
            continue;
        };
        let (paths, cells) = (own_paths(tree, *id, author), file.newest());
        if paths.is_empty() || paths.iter().any(|path| tree.is_due(path, &doubts)) || cells.contains(&ANY) {
            continue;
        }

        run.count(JUDGED);
        let committed = Vec::from_iter(paths.iter().filter_map(|path| found.get(*path)).map(|(_, seen)| seen));
        let is_listed = |listed: Vec<String>| listed.iter().any(|path| paths.contains(&path.as_str()));
        if committed.contains(&&cells) {
            if is_listed(machine.history(0)) {
                run.count(RETURNED);
            }
        } else if is_listed(machine.paths()) && has_rest(&machine.bytes(), &cells, &committed) {
            run.count(ARCHIVED);
        } else {
            let (sizes, archived) = (Vec::from_iter(committed.iter().map(|seen| seen.len())), machine.paths());
            let why = format!(
                "the closed new file {paths:?} of client{process} has vanished: of {} cells, the bucket has {sizes:?}",
                cells.len()
            );
            return Err(("Kept", format!("{why}; the archives have {archived:?}")));
        }
    }
    Ok(())
}

/// The names that the file has had. Empty if `author` has removed the last of them, or if anything else may have changed one.
fn own_paths(tree: &Tree, file: FileId, author: Author) -> Vec<&str> {
    let (mut paths, mut has_name) = (Vec::new(), false);
    for (path, name) in &tree.names {
        let Some(first) = name.changes.iter().position(|change| change.what.contains(&Some(file))) else { continue };
        let is_own = name.changes[first..].iter().all(|change| change.author == Some(author) && change.outcome == Outcome::Done);
        // A call that has failed can still take effect.
        if !is_own || name.changes[..first].iter().any(|change| change.outcome != Outcome::Done) {
            return Vec::new();
        }

        has_name |= name.changes.last().is_some_and(|change| change.what == [Some(file)]);
        paths.push(path.as_str());
    }
    if has_name { paths } else { Vec::new() }
}

/// Whether each of the `cells` is in the archives or committed. A block of a tar file is as long as a cell.
fn has_rest(archives: &[u8], cells: &[WriteId], committed: &[&Cells]) -> bool {
    let blocks = BTreeSet::from_iter(archives.chunks(CELL));
    cells.iter().enumerate().all(|(at, id)| {
        *id == 0 || committed.iter().any(|seen| seen.get(at) == Some(id)) || blocks.contains(&content::make(*id, at as u32, 1)[..])
    })
}
