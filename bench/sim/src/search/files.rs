//! The calls of a program on a mount. Each enters the reference state before it starts, and what it returns is judged at once.

use super::feature::Feature;
use super::model::{ANY, Author, Cells, Change, Edit, FileId, Lost, Outcome, Place, Targets, Ticket, site_of};
use super::mounts::{Claim, Claimed, Mount};
use super::properties::space;
use super::properties::told::{self, Failed, Refusal, Reports};
use super::run::Run;
use crate::Broken;
use crate::clients::ino_of;
use crate::cluster::name;
use crate::content::{self, CELL};
use holdfast_fs_vfs::{
    Caller, CopyArgs, CreateArgs, Error, HandleId, LookupReply, MknodArgs, NodeId, OpenFlags, ROOT, ReadArgs, RenameArgs, SetAttrArgs, Vfs,
    WriteArgs,
};
use holdfast_objstore_proto::meta::Kind;
use std::cell::Cell;
use std::rc::Rc;
use tokio::sync::RwLockReadGuard;
use tokio::time::Instant;

pub const CALLER: Caller = Caller { uid: 0, gid: 0, pid: 1 };
/// The largest request of the kernel.
pub const PIECE_CELLS: usize = 2048;

/// The kernel makes a shorter copy with ordinary reads and writes.
const COPY_CELLS_MIN: usize = 512;

/// Why a program does not go on.
pub enum Stop {
    /// What it needs is in use or in doubt, or a call has failed for a cause in the plan.
    Skipped,
    Broken(Broken),
}

pub type Done<T = ()> = Result<T, Stop>;

impl From<Broken> for Stop {
    fn from(broken: Broken) -> Stop {
        Stop::Broken(broken)
    }
}

/// A descriptor that is open for reading and writing. Dropping it releases the handle.
pub struct Open {
    mount: std::sync::Weak<Vfs>,
    pub path: String,
    pub file: FileId,
    pub node: NodeId,
    pub handle: HandleId,
    opened: Ticket,
    /// The sessions whose losses may have been reported before the open.
    blind: Lost,
    /// When it last reported an error, and how often it has.
    pub failed: Cell<(Ticket, u32)>,
    /// The losses that it has received. Each comes once.
    received: Cell<u64>,
    /// A call through it has created or changed the file.
    has_changed: Cell<bool>,
    /// The session in which it has created the file.
    creator: Cell<Option<Author>>,
    /// The session in which it holds the file's lock.
    pub lock: Cell<Option<Author>>,
}

impl Drop for Open {
    fn drop(&mut self) {
        if let Some(vfs) = self.mount.upgrade() {
            vfs.release(self.handle);
            vfs.forget(&[(self.node, 1)]);
        }
    }
}

/// A file whose lookup has returned, and that is not open yet.
pub struct LookedUp<'a> {
    path: String,
    file: FileId,
    node: NodeId,
    claimed: Claimed<'a>,
}

pub struct User<'a> {
    pub run: &'a Run,
    pub mount: Rc<Mount>,
    pub place: Place,
    _gate: Option<RwLockReadGuard<'a, ()>>,
}

pub async fn find(vfs: &Vfs, dir: NodeId, entry: &str) -> Result<Option<NodeId>, Error> {
    Ok(if let LookupReply::Found(found) = vfs.lookup(CALLER, dir, name(entry)).await? { Some(found.attr.node) } else { None })
}

/// Reads to the end of the file.
pub async fn read_all(vfs: &Vfs, node: NodeId, handle: HandleId) -> Result<Result<Cells, Broken>, Error> {
    read_in_pieces(vfs, node, handle, PIECE_CELLS).await
}

async fn read_in_pieces(vfs: &Vfs, node: NodeId, handle: HandleId, piece_cells: usize) -> Result<Result<Cells, Broken>, Error> {
    let mut cells = Vec::new();
    loop {
        let data =
            vfs.read(ReadArgs { node, handle, offset: (cells.len() * CELL) as u64, len: (piece_cells * CELL) as u32 }).await?.concat();
        match content::read(cells.len() as u32, &data) {
            Ok(piece) => cells.extend(piece),
            Err(why) => return Ok(Err(("right bytes", why))),
        }
        if data.len() < piece_cells * CELL {
            return Ok(Ok(cells.into()));
        }
    }
}

impl<'a> User<'a> {
    pub fn new(run: &'a Run, gate: RwLockReadGuard<'a, ()>, mount: Rc<Mount>) -> User<'a> {
        User { _gate: Some(gate), ..User::without_gate(run, mount) }
    }

    pub fn without_gate(run: &'a Run, mount: Rc<Mount>) -> User<'a> {
        User { run, place: mount.place, mount, _gate: None }
    }

    pub fn vfs(&self) -> &Vfs {
        &self.mount.vfs
    }

    /// Runs a program until it ends or its mount dies.
    pub async fn perform(&self, program: impl Future<Output = Done>) -> Result<(), Broken> {
        let ended = self.mount.access.power.during(Box::pin(program)).await;
        self.run.state_changed.notify_one();
        match ended {
            Some(Err(Stop::Broken((promise, why)))) => Err((promise, format!("{} on place {}: {why}", self.mount.address, self.place))),
            _ => Ok(()),
        }
    }

    /// Awaits a call. A program whose mount has died hears nothing. The power may go at each call and each reply.
    pub async fn call<T>(&self, call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
        self.mount.access.power.step();
        // Each process has a user of its own, so events and versions get callers.
        let call = Box::pin(holdfast_fs_vfs::acting_as(self.mount.number as u32, call));
        let result = call.await.and_then(|reply| self.run.planted.check_call(self.mount.number).map(|()| reply));
        self.mount.access.power.step();
        if self.mount.access.power.is_off() { std::future::pending().await } else { result }
    }

    /// Ends the program. The error must have a cause in the plan.
    pub fn fail(&self, what: &str, error: Error) -> Stop {
        self.fail_reporting(Reports::Nothing, what, error)
    }

    /// The same for a call that may report lost writes, which it does with EIO.
    pub fn fail_reporting(&self, reports: Reports, what: &str, error: Error) -> Stop {
        self.run.note(format_args!("{}: {what}: {error}", self.mount.address));
        self.run.doubts();
        let reports = if error == Error::Io { reports } else { Reports::Nothing };
        let call = Failed { place: self.place, process: self.mount.number, reports };
        told::explain(self.run, call, Refusal::of(error), &format!("{what}: {error}")).map_or_else(Stop::Broken, |()| Stop::Skipped)
    }

    /// A write or an `fsync` has failed. Unlike `close`, it takes the error away from its descriptor.
    fn receive(&self, open: &Open, what: &str, error: Error) -> Stop {
        let stop = self.fail_on(open, what, error);
        if error == Error::Io {
            open.received.update(|count| count + 1);
            self.run.excuses.note_report(&self.mount, ino_of(open.node));
        }
        stop
    }

    pub fn fail_on(&self, open: &Open, what: &str, error: Error) -> Stop {
        {
            let model = &mut *self.run.model.borrow_mut();
            open.failed.set((model.tick(), open.failed.get().1 + 1));
            model.tree(self.place).files.entry(open.file).and_modify(|file| file.failed = open.failed.get().0);
        }
        self.fail_reporting(Reports::File(ino_of(open.node), open.received.get()), &format!("{what} of {}", open.path), error)
    }

    pub fn claim_name(&self, path: &str) -> Done<Claimed<'a>> {
        self.run.clients.claim(Claim::Name(self.place, path.into())).ok_or(Stop::Skipped)
    }

    pub fn claim_file(&self, file: FileId) -> Done<Claimed<'a>> {
        self.run.clients.claim(Claim::File(self.place, file)).ok_or(Stop::Skipped)
    }

    /// What the name surely leads to.
    pub fn target(&self, path: &str) -> Done<Option<FileId>> {
        let doubts = self.run.suspicions();
        self.run.model.borrow_mut().tree(self.place).target(path, &doubts).ok_or(Stop::Skipped)
    }

    /// The directory of `path`, which is created if necessary, and the last name.
    pub async fn parent<'p>(&self, path: &'p str) -> Done<(NodeId, &'p str)> {
        let ((directories, last), mut parent) = (path.rsplit_once('/').expect("every path has a directory"), ROOT);
        for entry in directories.split('/') {
            let made = async {
                if let Some(found) = find(self.vfs(), parent, entry).await? {
                    return Ok(found);
                }
                let args = MknodArgs { parent, name: name(entry), kind: Kind::Dir, mode: 0o755, rdev: 0 };
                Ok(self.vfs().mknod(CALLER, args).await?.attr.node)
            };
            parent = match self.call(made).await {
                // Another client has created it, or a DELETE has removed its parent.
                Err(Error::Exists | Error::NotFound | Error::Stale) => return Err(Stop::Skipped),
                made => made.map_err(|error| self.fail("mkdir", error))?,
            };
        }
        Ok((parent, last))
    }

    fn begin<T>(&self, what: T) -> Change<T> {
        let author = self.run.author(&self.mount);
        Change::new(what, Some(author), self.run.model.borrow_mut().tick())
    }

    /// A call that spans two sessions may have been lost with the first.
    fn outcome<T, U>(&self, change: &Change<T>, result: &Result<U, Error>) -> (Outcome, Ticket) {
        let is_done = result.is_ok() && change.author == Some(self.run.author(&self.mount));
        (if is_done { Outcome::Done } else { Outcome::Unsure }, self.run.model.borrow_mut().tick())
    }

    /// Runs a call that gives each path a new target.
    async fn rebind<T>(&self, what: &str, bindings: &[(&str, Option<FileId>)], call: impl Future<Output = Result<T, Error>>) -> Done<T> {
        let (change, now_ns) = (self.begin(Targets::new()), self.run.clock.now_ns());
        self.run.with(|model, doubts| {
            for (path, file) in bindings {
                model.tree(self.place).begin_naming(path, Change { what: vec![*file], ..change.clone() }, doubts, now_ns);
            }
        });

        let result = self.call(call).await;
        let (outcome, answered) = self.outcome(&change, &result);
        self.run.note(format_args!("{}: {what} {bindings:?} at ticket {}: {outcome:?}", self.mount.address, change.called));

        let is_refused = matches!(result, Err(Error::NotFound | Error::Exists | Error::QuotaExceeded | Error::CrossesQuota));
        for (path, _) in bindings {
            let model = &mut *self.run.model.borrow_mut();
            let changes = &mut model.tree(self.place).names.get_mut(*path).expect("the change has begun").changes;
            let own = changes.last_mut().expect("the name is claimed");
            (own.outcome, own.answered, own.closed) = (outcome, answered, Some(answered));
            changes.pop_if(|_| is_refused);
        }

        match result {
            // The next read shows whether a loss or a rule explains it.
            Err(Error::NotFound | Error::Exists | Error::Stale) => Err(Stop::Skipped),
            // A file with a loss replaces no other.
            Err(Error::Io) if bindings.len() > 1 => {
                let (parent, last) = self.parent(bindings[0].0).await?;
                let moved = self.call(find(self.vfs(), parent, last)).await.ok().flatten();
                moved.inspect(|node| self.vfs().forget(&[(*node, 1)]));
                Err(self.fail_reporting(Reports::Moved(moved.map(ino_of)), what, Error::Io))
            }
            result => result.map_err(|error| self.fail(what, error)),
        }
    }

    fn opened(&self, path: &str, file: FileId, node: NodeId, handle: HandleId) -> Open {
        self.mount.tap.writable.lock().insert(ino_of(node));
        let (blind, opened) = (self.run.suspicions().lost, self.run.model.borrow_mut().tick());
        let (mount, (failed, lock)) = (std::sync::Arc::downgrade(&self.mount.vfs), Default::default());
        Open {
            mount,
            path: path.into(),
            file,
            node,
            handle,
            opened,
            blind,
            failed,
            received: Cell::new(0),
            has_changed: Cell::new(false),
            creator: Cell::new(None),
            lock,
        }
    }

    /// Opens a file that surely exists, or with `creates` one that surely does not.
    pub async fn open(&self, path: &str, creates: bool) -> Done<(Open, Claimed<'a>)> {
        let (_name, flags) = (self.claim_name(path)?, OpenFlags { flags: libc::O_RDWR, kill_suidgid: false });
        let (parent, last) = self.parent(path).await?;
        let Some(file) = self.target(path)? else {
            creates.then_some(()).ok_or(Stop::Skipped)?;
            let file = self.run.model.borrow_mut().new_file(self.place, Cells::default());
            let (claimed, open) = (self.claim_file(file)?, OpenFlags { flags: flags.flags | libc::O_CREAT | libc::O_EXCL, ..flags });
            let create = self.vfs().create(CALLER, CreateArgs { parent, name: name(last), mode: 0o644, open });
            let created = self.rebind("create", &[(path, Some(file))], create).await?;
            self.run.effect(self.place, Feature::Files);
            let open = self.opened(path, file, created.entry.attr.node, created.open.handle);
            open.has_changed.set(true);
            open.creator.set(Some(self.run.author(&self.mount)));
            return Ok((open, claimed));
        };
        let claimed = self.claim_file(file)?;
        let (node, handle) = self.open_node(path, parent, last, flags).await?;
        let open = self.opened(path, file, node, handle);
        if self.target(path)? == Some(file) { Ok((open, claimed)) } else { Err(Stop::Skipped) }
    }

    pub async fn look_up(&self, path: &str) -> Done<LookedUp<'a>> {
        let _name = self.claim_name(path)?;
        let (parent, last) = self.parent(path).await?;
        let file = self.target(path)?.ok_or(Stop::Skipped)?;
        let claimed = self.claim_file(file)?;
        let node = self.call(find(self.vfs(), parent, last)).await.map_err(|error| self.fail("lookup", error))?.ok_or(Stop::Skipped)?;
        if self.target(path)? == Some(file) { Ok(LookedUp { path: path.into(), file, node, claimed }) } else { Err(Stop::Skipped) }
    }

    pub async fn open_found(&self, found: LookedUp<'a>) -> Done<(Open, Claimed<'a>)> {
        let open = self.vfs().open(found.node, OpenFlags { flags: libc::O_RDWR, kill_suidgid: false });
        let handle = self.call(open).await.map_err(|error| self.fail("open after a lookup", error))?.handle;
        Ok((self.opened(&found.path, found.file, found.node, handle), found.claimed))
    }

    /// A file from O_TMPFILE, in the directory of `path`.
    pub async fn open_unnamed(&self, path: &str) -> Done<(Open, Claimed<'a>)> {
        let parent = self.parent(path).await?.0;
        let file = self.run.model.borrow_mut().new_file(self.place, Cells::default());
        let claimed = self.claim_file(file)?;
        let creator = self.run.author(&self.mount);
        match self.call(self.vfs().tmpfile(CALLER, parent, 0o644, libc::O_RDWR)).await {
            Ok(made) => {
                let open = self.opened(path, file, made.entry.attr.node, made.open.handle);
                open.creator.set(Some(creator));
                Ok((open, claimed))
            }
            Err(Error::NotFound | Error::Stale) => Err(Stop::Skipped),
            Err(error) => Err(self.fail("O_TMPFILE", error)),
        }
    }

    /// Gives such a file its path.
    pub async fn link_unnamed(&self, open: &Open) -> Done {
        if self.target(&open.path)?.is_some() {
            self.unlink(&open.path).await?;
        }
        let _name = self.claim_name(&open.path)?;
        let (parent, last) = self.parent(&open.path).await?;
        let link = async { self.vfs().link(open.node, parent, name(last)).await.map(|_| self.vfs().forget(&[(open.node, 1)])) };
        self.rebind("link", &[(&open.path, Some(open.file))], link).await
    }

    /// A name that is absent is judged, and ends the program.
    async fn open_node(&self, path: &str, parent: NodeId, last: &str, flags: OpenFlags) -> Done<(NodeId, HandleId)> {
        let open = async {
            let node = find(self.vfs(), parent, last).await?.ok_or(Error::NotFound)?;
            Ok((node, self.vfs().open(node, flags).await?.handle))
        };
        match self.call(open).await {
            Err(Error::NotFound | Error::Stale) => {
                self.run.with(|model, doubts| model.tree(self.place).check(path, None, doubts))?;
                Err(Stop::Skipped)
            }
            opened => opened.map_err(|error| self.fail("open", error)),
        }
    }

    /// Reads whatever has the name, and judges it.
    pub async fn read(&self, path: &str) -> Done {
        let _name = self.claim_name(path)?;
        let (parent, last) = self.parent(path).await?;
        let files = self.run.with(|model, doubts| model.tree(self.place).targets(path, doubts));
        let _files = files.into_iter().flatten().map(|file| self.claim_file(file)).collect::<Done<Vec<_>>>()?;
        let (node, handle) = self.open_node(path, parent, last, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?;
        self.mount.kernel.write_back(node).await;
        let seen = self.call(read_all(self.vfs(), node, handle)).await;
        self.vfs().release(handle);
        self.vfs().forget(&[(node, 1)]);
        let seen = seen.map_err(|error| self.fail("read", error))??;
        Ok(self.run.with(|model, doubts| model.tree(self.place).check(path, Some(&seen), doubts)).map(drop)?)
    }

    pub async fn reread(&self, open: &Open) -> Done {
        self.reread_in_pieces(open, PIECE_CELLS).await
    }

    pub async fn reread_in_pieces(&self, open: &Open, piece_cells: usize) -> Done {
        self.mount.kernel.write_back(open.node).await;
        let read = read_in_pieces(self.vfs(), open.node, open.handle, piece_cells);
        let seen = self.call(read).await.map_err(|error| self.fail_on(open, "read", error))??;
        let checked = self.run.with(|model, doubts| model.tree(self.place).files[&open.file].check(&seen, &doubts.lost));
        Ok(checked.map_err(|(promise, why)| (promise, format!("the open file {}: {why}", open.path)))?)
    }

    /// The least and the greatest size that the file may have.
    pub fn sizes(&self, open: &Open) -> (usize, usize) {
        let lost = self.run.suspicions().lost;
        self.run.model.borrow_mut().tree(self.place).files[&open.file].sizes(&lost)
    }

    /// Enters a change of the contents, and returns its index.
    pub fn begin_edit(&self, open: &Open, edit: Edit) -> usize {
        let (change, size) = (self.begin(edit), self.sizes(open).1);
        self.run.note(format_args!("{}: {} of file {} at ticket {}", self.mount.address, change.what, open.file, change.called));
        let model = &mut *self.run.model.borrow_mut();
        let end = if let Edit::Write { at, len, .. } = change.what {
            model.written[site_of(self.place)] += (len * CELL + 8192) as u64;
            at + len
        } else {
            model.written[site_of(self.place)] += 8192;
            0
        };
        if size > 0 {
            model.fragmented.insert(open.file, (size.max(end) * CELL) as u64);
        }
        let changes = &mut model.tree(self.place).files.get_mut(&open.file).expect("it is open").changes;
        let is_overwrite = matches!(change.what, Edit::Write { at, .. } | Edit::Store { at, .. } if at < size);
        changes.push(Change { is_overwrite, ..change });
        changes.len() - 1
    }

    fn change<T>(&self, open: &Open, index: usize, work: impl FnOnce(&mut Change<Edit>) -> T) -> T {
        work(&mut self.run.model.borrow_mut().tree(self.place).files.get_mut(&open.file).expect("it is open").changes[index])
    }

    async fn edit<T>(&self, open: &Open, edit: Edit, call: impl Future<Output = Result<T, Error>>) -> Done<(usize, T)> {
        self.mount.kernel.write_back(open.node).await;
        let index = self.begin_edit(open, edit);
        let result = self.call(call).await;
        let outcome = self.outcome(&self.change(open, index, |change| change.clone()), &result);
        self.change(open, index, |change| (change.outcome, change.answered) = outcome);
        open.has_changed.update(|has_changed| has_changed || result.is_ok());
        result.map(|value| (index, value)).map_err(|error| self.receive(open, "a change", error))
    }

    /// What the FUSE layer does with a write of a program.
    pub async fn write_request(&self, args: WriteArgs) -> Result<u32, Error> {
        self.run.planted.check_write(self.vfs())?;
        let node = args.node;
        let began = Instant::now();
        let written = self.vfs().write(args).await;
        if written == Err(Error::NoSpace) {
            space::judge_wait(self.run, &self.mount, began);
            self.run.planted.after_refusal().await;
        }
        if matches!(written, Err(Error::NoSpace | Error::QuotaExceeded)) {
            self.run.model.borrow_mut().has_cut_off_writer = true;
            Box::pin(self.vfs().note_refused_write(node)).await;
        }
        written
    }

    /// Writes `len` cells. `flags` may have `O_DIRECT`, `O_SYNC` and `O_APPEND`.
    pub async fn write(&self, open: &Open, at: usize, len: usize, flags: i32) -> Done {
        for (at, len) in (at..at + len).step_by(PIECE_CELLS).map(|start| (start, PIECE_CELLS.min(at + len - start))) {
            let (id, [append, direct, sync]) =
                (self.run.recorder.write_id(), [libc::O_APPEND, libc::O_DIRECT, libc::O_SYNC].map(|flag| flags & flag != 0));
            let (node, handle, offset, data) = (open.node, open.handle, (at * CELL) as u64, content::make(id, at as u32, len as u32));
            let args = WriteArgs { node, handle, offset, data, append, direct, sync, kill_suidgid: false, from_cache: false };
            let write = async {
                if sync {
                    self.pass_queue(open);
                }
                self.write_request(args).await
            };
            let (index, bytes) = self.edit(open, Edit::Write { at, len, id }, write).await?;
            if bytes as usize != len * CELL {
                self.change(open, index, |change| change.outcome = Outcome::Unsure);
                return Err(Stop::Skipped);
            }
            self.change(open, index, |change| change.cover = sync.then_some("Kept"));
        }
        Ok(())
    }

    pub async fn truncate(&self, open: &Open, len: usize) -> Done {
        let args = SetAttrArgs { size: Some((len * CELL) as u64), handle: Some(open.handle), ..SetAttrArgs::default() };
        self.edit(open, Edit::Resize(len), self.vfs().setattr(CALLER, open.node, args)).await.map(drop)
    }

    pub async fn punch(&self, open: &Open, at: usize, len: usize) -> Done {
        let mode = libc::FALLOC_FL_PUNCH_HOLE | libc::FALLOC_FL_KEEP_SIZE;
        self.edit(open, Edit::Punch { at, len }, self.vfs().fallocate(open.handle, mode, (at * CELL) as u64, (len * CELL) as u64))
            .await
            .map(drop)
    }

    pub async fn zero(&self, open: &Open, at: usize, len: usize) -> Done {
        let call = self.vfs().fallocate(open.handle, libc::FALLOC_FL_ZERO_RANGE, (at * CELL) as u64, (len * CELL) as u64);
        self.edit(open, Edit::Zero { at, len }, call).await.map(drop)
    }

    /// Copies `from`, from the cell `at` on, to the same offset.
    pub async fn copy(&self, from: &Open, to: &Open, at: usize) -> Done {
        self.mount.kernel.write_back(from.node).await;
        let contents = || {
            let lost = self.run.suspicions().lost;
            self.run.model.borrow_mut().tree(self.place).files[&from.file].contents(&lost)
        };
        let cells =
            Cells::from(contents().ok_or(Stop::Skipped)?.get(at..).filter(|rest| rest.len() >= COPY_CELLS_MIN).ok_or(Stop::Skipped)?);
        let (offset, len) = ((at * CELL) as u64, (cells.len() * CELL) as u64);
        let args = CopyArgs { from: from.handle, from_offset: offset, to: to.handle, to_offset: offset, len };
        let copy = self.run.planted.copy_file_range(self.vfs(), [from.node, to.node], args);
        // The source may lose writes while the call waits, so the cells count as unknown until it has returned.
        let (index, copied) = self.edit(to, Edit::Copy { at, cells: vec![ANY; cells.len()].into() }, copy).await?;
        let is_exact = copied == len && contents().is_some();
        self.change(to, index, |change| if is_exact { change.what = Edit::Copy { at, cells } } else { change.outcome = Outcome::Unsure });
        self.run.effect(self.place, Feature::Copies);
        Ok(())
    }

    /// A sync of one file may commit it, with its name, before the files that were closed earlier.
    fn pass_queue(&self, open: &Open) {
        let (author, model) = (Some(self.run.author(&self.mount)), &mut *self.run.model.borrow_mut());
        let tree = model.tree(self.place);
        tree.files
            .entry(open.file)
            .and_modify(|file| file.changes.iter_mut().for_each(|change| change.has_passed |= change.author == author));
    }

    /// It covers the writes of every mount, except those whose loss was reported to this descriptor, or before it was opened.
    pub async fn fsync(&self, open: &Open) -> Done {
        self.mount.kernel.write_back(open.node).await;
        self.run.doubts();
        self.pass_queue(open);

        let sync = self.begin(());
        self.call(self.vfs().fsync(open.handle, sync.called.is_multiple_of(2)))
            .await
            .map_err(|error| self.receive(open, "fsync", error))?;
        self.run.excuses.end_own_loss(&self.mount, ino_of(open.node));
        self.run.note(format_args!("{}: fsync of file {} at ticket {}", self.mount.address, open.file, sync.called));
        self.cover_file(open, &sync, true);
        Ok(())
    }

    /// Promises the file's earlier changes and its name. Those of other mounts count only `with_others`.
    fn cover_file(&self, open: &Open, sync: &Change<()>, with_others: bool) {
        let own = Some(self.run.author(&self.mount)).filter(|author| Some(*author) == sync.author);

        self.run.with(|model, doubts| {
            let tree = model.tree(self.place);
            let file = tree.files.get_mut(&open.file).expect("it is open");
            for change in file.changes.iter_mut().filter(|change| change.answered < sync.called) {
                let Some(author) = change.author else { continue };
                let was_reported = open.failed.get().0 > change.called || open.opened > change.called && file.failed > change.called;
                if change.author == own && open.opened < change.called && !was_reported {
                    change.may_be_dropped = false;
                }
                if change.author == own || with_others && !was_reported && !open.blind.contains(&author) {
                    change.cover.get_or_insert(if doubts.lost.contains(&author) { "Told" } else { "Kept" });
                }
            }

            let naming = tree.names.get_mut(&open.path).and_then(|name| name.changes.last_mut());
            if let Some(change) = naming
                .filter(|change| own.is_some() && change.author == own && change.answered < sync.called && change.what == [Some(open.file)])
            {
                change.cover = Some("Kept");
            }
        });
    }

    fn mark_renamed(&self, file: FileId, to: &str) {
        let model = &mut *self.run.model.borrow_mut();
        let tree = model.tree(self.place);
        let rename = tree.names[to].changes.last().expect("the rename has begun");
        for change in &mut tree.files.get_mut(&file).expect("it is claimed").changes {
            if change.author == rename.author && change.answered < rename.called && change.closed.is_none() {
                change.renamed = Some(rename.called);
            }
        }
    }

    fn mark_closed(&self, file: FileId) {
        let (author, model) = (Some(self.run.author(&self.mount)), &mut *self.run.model.borrow_mut());
        let now = model.tick();
        let changes = &mut model.tree(self.place).files.get_mut(&file).expect("it is claimed").changes;
        changes
            .iter_mut()
            .filter(|change| change.author == author && change.answered < now)
            .for_each(|change| _ = change.closed.get_or_insert(now));
    }

    /// The caller drops `open` afterwards.
    pub async fn close(&self, open: &Open) -> Done {
        self.mount.kernel.write_back(open.node).await;
        open.lock.set(None);
        self.vfs().close_locks(open.node, open.handle.0).await;
        self.run.planted.before_close(self.vfs(), open.handle).await;
        if self.vfs().commits_at_close() {
            Box::pin(self.close_and_commit(open)).await?;
        } else if self.has_archives() {
            let close = Box::pin(self.vfs().flush_for(CALLER.pid, open.handle));
            self.call(close).await.map_err(|error| self.fail_on(open, "close", error))?;
        } else {
            self.call(self.vfs().flush(open.handle)).await.map_err(|error| self.fail_on(open, "close", error))?;
        }
        self.run.note(format_args!("{}: close of file {}", self.mount.address, open.file));
        self.mark_closed(open.file);
        self.mark_closed_new(open);
        Ok(())
    }

    fn has_archives(&self) -> bool {
        self.run.clients.machines.of(&self.mount).is_some()
    }

    /// A program such as `mv` deletes its source now, unless one of its calls has failed.
    fn mark_closed_new(&self, open: &Open) {
        let Some(creator) = open.creator.get().filter(|_| self.has_archives() && open.failed.get().1 == 0) else { return };
        let model = &mut *self.run.model.borrow_mut();
        let file = model.tree(self.place).files.get_mut(&open.file).expect("it is open");

        file.closed_new = Some((creator, file.changes.len()));
        if file.keeper().is_some() {
            file.changes.iter_mut().for_each(|change| change.may_be_dropped = false);
        }
    }

    /// On a mount that learns of no `sync`. A file without a name is not committed.
    async fn close_and_commit(&self, open: &Open) -> Done {
        let close = self.begin(());
        self.call(self.vfs().flush_for(CALLER.pid, open.handle)).await.map_err(|error| self.fail_on(open, "close", error))?;
        if open.has_changed.get() && self.target(&open.path).is_ok_and(|target| target == Some(open.file)) {
            self.cover_file(open, &close, false);
            self.run.count("closes that commit");
        }
        Ok(())
    }

    pub async fn close_kept(&self) -> Done {
        for open in self.mount.kept.take().into_values() {
            if let Err(Stop::Broken(broken)) = self.close(&open).await {
                return Err(broken.into());
            }
        }
        Ok(())
    }

    pub async fn unlink(&self, path: &str) -> Done {
        let _name = self.claim_name(path)?;
        let (parent, last) = self.parent(path).await?;
        let was_stalled = self.vfs().awaits_space();
        let stalls = self.vfs().stalls();
        self.rebind("unlink", &[(path, None)], self.vfs().unlink(parent, name(last))).await?;

        // Only an unlink that overlaps a stall may pass the queue.
        let model = &mut *self.run.model.borrow_mut();
        if let Some(change) = model.tree(self.place).names.get_mut(path).and_then(|name| name.changes.last_mut()) {
            change.has_passed = was_stalled || self.vfs().stalls() != stalls;
        }
        Ok(())
    }

    /// `rename`, or with `links` a hard link.
    pub async fn rename(&self, from: &str, to: &str, links: bool) -> Done {
        let _names = (self.claim_name(from)?, self.claim_name(to)?);
        let ((parent, last), (new_parent, new_last)) = (self.parent(from).await?, self.parent(to).await?);
        let (file, replaced) = (self.target(from)?.ok_or(Stop::Skipped)?, self.target(to)?);
        let _file = self.claim_file(file)?;
        if replaced == Some(file) || links && replaced.is_some() {
            return Err(Stop::Skipped);
        }

        let before = self.run.model.borrow_mut().tree(self.place).names[from].clone();
        let moved = if links {
            let link = async {
                let node = find(self.vfs(), parent, last).await?.ok_or(Error::NotFound)?;
                self.vfs().link(node, new_parent, name(new_last)).await.map(|_| self.vfs().forget(&[(node, 2)]))
            };
            self.rebind("link", &[(to, Some(file))], link).await
        } else {
            let args = RenameArgs { parent, name: name(last), new_parent, new_name: name(new_last), flags: 0 };
            // A file that replaces another is durable before it takes the name. Calls that overlap the rename may precede both.
            let rename = async {
                replaced.inspect(|_| self.mark_renamed(file, to));
                self.vfs().rename(args).await.inspect(|()| _ = replaced.inspect(|_| self.mark_closed(file)))
            };
            let stalls = self.vfs().commits_at_close().then(|| self.vfs().stalls());
            let renamed = self.rebind("rename", &[(from, None), (to, Some(file))], rename).await;
            // The rename stays queued if a stall begins meanwhile.
            if renamed.is_ok() && stalls == Some(self.vfs().stalls()) {
                self.cover_naming([from, to]);
            }
            renamed
        };

        // A session may have ended while the call waited, and left another file under the old name.
        self.run.with(|model, doubts| {
            let (names, targets) = (&mut model.tree(self.place).names, before.targets(&doubts.lost));
            let name = names.get_mut(to).expect("the change has begun");
            name.changes
                .last_mut()
                .filter(|change| change.what == [Some(file)])
                .into_iter()
                .for_each(|change| change.what = targets.clone());
            // A hard link does not make a file younger.
            name.since_ns = if links { name.since_ns.min(before.since_ns) } else { name.since_ns };
        });
        moved
    }

    /// The last call on these claimed names was committed before it returned.
    fn cover_naming(&self, paths: [&str; 2]) {
        let model = &mut *self.run.model.borrow_mut();
        for path in paths {
            let change = model.tree(self.place).names.get_mut(path).and_then(|name| name.changes.last_mut());
            change.filter(|change| change.outcome == Outcome::Done).into_iter().for_each(|change| change.cover = Some("Kept"));
        }
    }

    /// Commits all earlier changes of names.
    pub async fn sync_names(&self) -> Done {
        let sync = self.begin(());
        self.call(self.vfs().fsyncdir(ROOT)).await.map_err(|error| self.fail("fsync of a directory", error))?;
        self.cover_own(&sync, false);
        Ok(())
    }

    /// `holdfast admin sync`, or with `ends` an unmount.
    pub async fn sync_mount(&self, ends: bool) -> Done {
        self.run.doubts();
        let (sync, files) = (self.begin(()), async { if ends { self.vfs().shutdown().await } else { self.vfs().syncfs().await } });
        {
            // It commits the open files in any order.
            let model = &mut *self.run.model.borrow_mut();
            let changes = model.tree(self.place).files.values_mut().flat_map(|file| &mut file.changes);
            changes.filter(|change| change.author == sync.author && change.closed.is_none()).for_each(|change| change.has_passed = true);
        }
        self.mount.has_failed_sync.set(true);
        // Another program's sync(2) comes first. It discards its error, which the next call must still get.
        if !ends && self.run.settings.is("closing_mounts") && self.call(Box::pin(self.vfs().sync_keeping_errors())).await.is_ok() {
            self.cover_own(&sync, true);
        }
        self.call(files).await.map_err(|error| self.fail_reporting(Reports::Bucket, "sync", error))?;
        self.mount.has_failed_sync.set(false);
        self.cover_own(&sync, true);
        Ok(())
    }

    fn cover_own(&self, sync: &Change<()>, with_data: bool) {
        let author = self.run.author(&self.mount);
        if sync.author == Some(author) {
            self.run.model.borrow_mut().cover(self.place, author, sync.called, "Kept", with_data);
        }
    }
}

/// An ordinary write through the page cache.
pub fn buffered(node: NodeId, handle: HandleId, offset: u64, data: bytes::Bytes) -> WriteArgs {
    WriteArgs { node, handle, offset, data, append: false, direct: false, sync: false, kill_suidgid: false, from_cache: false }
}
