//! A user works in a directory of its own: it reaches a quota, undoes a deletion or copies a version. Other steps go on beside it.
//!
//! The reference state does not track these directories. A verdict counts only if no fault has touched the mount meanwhile.

use super::files::on_mount;
use super::versions::{self, FINISH_TIME_MAX, surely_keeps_versions};
use crate::Broken;
use crate::cluster::name;
use crate::content::{self, CELL, WriteId};
use crate::search::feature::Feature;
use crate::search::files::{CALLER, Done, Stop, User, buffered, find};
use crate::search::model::site_of;
use crate::search::plan::Values;
use crate::search::properties::kept;
use crate::search::run::Run;
use holdfast_fs_vfs::{Caller, CreateArgs, Error, LookupReply, MknodArgs, NodeId, OpenFlags};
use holdfast_meta_client::{MetaError, MetaResult};
use holdfast_objstore_proto::meta::{self, HistoryCursor, Kind, RestoreTarget, UserRequest, VersionId, VersionRestore};
use tokio::time::sleep;

const OWNER: Caller = Caller { uid: 1000, gid: 1000, pid: 2 };
const STRANGER: Caller = Caller { uid: 1001, gid: 1001, pid: 3 };
const PIECE_CELLS: u32 = 8;
pub(super) const PIECE_BYTES: u64 = PIECE_CELLS as u64 * CELL as u64;

pub(super) struct Home<'a> {
    user: &'a User<'a>,
    pub path: String,
    pub node: NodeId,
    /// Who creates the next files.
    pub owner: Caller,
    /// The contents of all its files.
    id: WriteId,
}

impl<'a> Home<'a> {
    pub async fn create(user: &'a User<'a>) -> Done<Home<'a>> {
        let path = format!("misc/u{}", user.run.clients.new_number());
        let (parent, last) = user.parent(&path).await?;
        let mut home = Home { user, path: path.clone(), node: parent, owner: OWNER, id: user.run.recorder.write_id() };
        home.node = home.mkdir(last, 0o777).await?;
        Ok(home)
    }

    pub async fn call<T>(&self, what: &str, call: impl Future<Output = Result<T, Error>>) -> Done<T> {
        self.user.call(Box::pin(call)).await.map_err(|error| self.user.fail(what, error))
    }

    pub async fn mkdir(&self, entry: &str, mode: u32) -> Done<NodeId> {
        let args = MknodArgs { parent: self.node, name: name(entry), kind: Kind::Dir, mode, rdev: 0 };
        Ok(self.call("mkdir", self.user.vfs().mknod(OWNER, args)).await?.attr.node)
    }

    /// Tells the checks of space about a file that the reference state does not track.
    fn expect_bytes(&self, pieces: u32) {
        self.user.run.with(|model, _| {
            model.written[site_of(self.user.place)] += u64::from(pieces + 2) * PIECE_BYTES;
            model.unreferenced += u64::from(pieces) * PIECE_BYTES;
        });
    }

    /// Returns the number of pieces that the quotas have admitted.
    pub async fn write(&self, parent: NodeId, entry: &str, mode: u32, pieces: u32) -> Done<u32> {
        let vfs = self.user.vfs();
        self.expect_bytes(pieces);

        let open = OpenFlags { flags: libc::O_WRONLY | libc::O_CREAT, kill_suidgid: false };
        let created = self.call("create", vfs.create(self.owner, CreateArgs { parent, name: name(entry), mode, open })).await?;
        let node = created.entry.attr.node;
        let handle = created.open.handle;

        let write = async {
            let mut count = 0;
            while count < pieces {
                let data = content::make(self.id, count * PIECE_CELLS, PIECE_CELLS);
                match self.user.write_request(buffered(node, handle, u64::from(count) * PIECE_BYTES, data)).await {
                    Err(Error::QuotaExceeded) => break,
                    written => written?,
                };
                count += 1;
            }
            vfs.fsync(handle, false).await.map(|()| count)
        };
        let written = self.call("write", write).await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);
        written
    }

    /// Ends the program without a verdict if a fault may have changed the outcome.
    pub fn require(&self, holds: bool, promise: &'static str, why: &str) -> Done {
        let run = self.user.run;
        let site = site_of(self.user.place);
        if !run.site(site).is_whole.get() || run.excuses.cause_for(site, self.user.mount.number).is_some() {
            return Err(Stop::Skipped);
        }
        if holds { Ok(()) } else { Err(Stop::Broken((promise, format!("in {}, {why}", self.path)))) }
    }

    /// The same for a promise that ends when versioning is suspended.
    fn require_of_versions(&self, holds: bool, promise: &'static str, why: &str) -> Done {
        if surely_keeps_versions(self.user.run, self.user.place) { self.require(holds, promise, why) } else { Err(Stop::Skipped) }
    }

    /// Who asks for versions, with paths that start at this directory.
    fn asker(&self, caller: Caller) -> meta::User {
        let top = self.user.vfs().inode_number(self.node);
        meta::User { uid: caller.uid, groups: vec![caller.gid], has_all_groups: true, is_root: false, top }
    }

    /// `holdfast versions restore --last` without a token.
    async fn restore_last(&self, caller: Caller, overwrites: bool) -> Done {
        let vfs = self.user.vfs();
        let user = self.asker(caller);
        let request =
            UserRequest { path: name("d"), restore: Some(VersionRestore { target: RestoreTarget::Last, overwrites, is_dry_run: false }) };
        let mut next = Some(HistoryCursor::default());
        while let Some(cursor) = next {
            let page = vfs.history(user.clone(), request.clone(), cursor).await;
            self.user.run.note(format_args!("user {} restores {page:?}", caller.uid));
            self.require_of_versions(page.is_ok(), "Kept", &format!("a restore fails: {page:?}"))?;
            next = page.ok().and_then(|page| page.1);
        }
        Ok(())
    }

    /// The version of `file` that its owner finds with `holdfast versions list`.
    async fn old_version(&self) -> Done<VersionId> {
        let mut next = Some(HistoryCursor::default());
        while let Some(cursor) = next {
            let page = self.user.vfs().history(self.asker(OWNER), UserRequest { path: name("file"), restore: None }, cursor).await;
            self.require_of_versions(page.is_ok(), "Kept", &format!("a listing fails: {page:?}"))?;

            let (entries, rest) = page.map_err(|_| Stop::Skipped)?;
            if let Some(entry) = entries.iter().find(|entry| entry.kind == Some(Kind::File) && !entry.is_current) {
                return Ok(entry.id);
            }
            next = rest;
        }
        self.require_of_versions(false, "Kept", "the replaced file has no version")?;
        Err(Stop::Skipped)
    }

    /// `holdfast versions restore file --to copy`. The inner result is the leader's answer.
    async fn restore_to(&self, caller: Caller, version: VersionId) -> Done<MetaResult<()>> {
        let vfs = self.user.vfs();
        let made = self.call("O_TMPFILE", vfs.tmpfile(caller, self.node, 0o600, libc::O_RDWR)).await?;
        let (node, handle) = (made.entry.attr.node, made.open.handle);

        let fill = async {
            self.call("fsync", vfs.fsync(handle, false)).await?;
            let target = RestoreTarget::Copy { version, into: vfs.inode_number(node) };
            let restore = Some(VersionRestore { target, overwrites: false, is_dry_run: false });
            let request = UserRequest { path: name("file"), restore };
            let answer = vfs.history(self.asker(caller), request, HistoryCursor::default()).await.map(drop);

            if answer.is_ok() {
                self.call("link", vfs.link(node, self.node, name("copy"))).await?;
                vfs.forget(&[(node, 1)]);
            }
            Ok::<_, Stop>(answer)
        };
        let answer = fill.await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);
        answer
    }

    /// The node, the owner and the permission bits.
    pub async fn stat(&self, parent: NodeId, entry: &str) -> Done<Option<(NodeId, u32, u32)>> {
        Ok(match self.call("lookup", self.user.vfs().lookup(CALLER, parent, name(entry))).await? {
            LookupReply::Found(found) => Some((found.attr.node, found.attr.uid, found.attr.mode & 0o777)),
            LookupReply::Absent { .. } => None,
        })
    }

    async fn has(&self, entry: &str) -> Done<bool> {
        let Some((directory, ..)) = self.stat(self.node, "d").await? else { return Ok(false) };
        Ok(self.call("lookup", find(self.user.vfs(), directory, entry)).await?.is_some())
    }
}

/// A lone writer stops exactly at the limit of its directory. Only the version of the refused file is marked `incomplete`.
pub async fn exceed_quota(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    on_mount(run, step, async |user| {
        let has_versions = surely_keeps_versions(run, user.place);
        let bucket = run.primary_name(user.place).ok_or(Stop::Skipped)?;

        let home = Home::create(user).await?;
        user.sync_names().await?;

        let pieces = step.get("pieces") as u32;
        let limit = Some(u64::from(pieces + 1) * PIECE_BYTES);
        let set =
            run.command(site_of(user.place), async |leader| leader.service.set_quota(&bucket, name(&home.path), limit, None).await).await?;
        home.require(set == Ok(true), "Live", &format!("no quota can be set: {set:?}"))?;

        let admitted = home.write(home.node, "whole", 0o644, 1).await? + home.write(home.node, "cut", 0o644, pieces + 1).await?;
        if admitted <= pieces && run.model.borrow().buckets[&user.place].has_quota {
            return Err(Stop::Skipped);
        }
        home.require(admitted == pieces + 1, "Told", &format!("a quota of {} pieces has admitted {admitted}", pieces + 1))?;
        run.count("quotas reached");
        run.effect(user.place, Feature::Quotas);

        if has_versions {
            sleep(FINISH_TIME_MAX).await;
            let entries = versions::list(run, user.place, &home.path).await?;
            let mark = |file: &[u8]| entries.iter().find(|entry| entry.path.ends_with(file)).map(|entry| entry.is_incomplete);
            let is_right = mark(b"whole") == Some(false) && mark(b"cut") == Some(true);
            home.require_of_versions(is_right, "Truthful", &format!("only one file was cut off: {entries:?}"))?;
            run.count("incomplete versions judged");
        }
        Ok(())
    })
    .await
}

/// The owner removes one file, and later its directory. With `remake`, a directory that everybody can read takes that name.
/// `--last` returns only the later deletion, only for the owner, and to no new reader.
pub async fn undo(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    on_mount(run, step, async |user| {
        if !surely_keeps_versions(run, user.place) || run.model.borrow().buckets[&user.place].has_quota {
            return Err(Stop::Skipped);
        }

        let mut rng = step.rng();
        let directory_mode = [0o700, 0o750, 0o755][rng.below(3) as usize];
        let file_mode = [0o600, 0o640, 0o644][rng.below(3) as usize];

        let home = Home::create(user).await?;
        let directory = home.mkdir("d", directory_mode).await?;
        for entry in ["earlier", "later"] {
            home.write(directory, entry, file_mode, 1).await?;
        }

        for entry in ["earlier", "later"] {
            // This also exceeds the pause that separates two deletions.
            sleep(FINISH_TIME_MAX).await;
            home.call("unlink", user.vfs().unlink(directory, name(entry))).await?;
        }
        home.call("rmdir", user.vfs().rmdir(home.node, name("d"))).await?;
        if step.is("remake") {
            home.mkdir("d", 0o755).await?;
        }

        home.restore_last(STRANGER, true).await?;
        home.require_of_versions(!home.has("later").await?, "Kept", "a stranger has restored a file")?;

        home.restore_last(OWNER, step.is("overwrite")).await?;
        home.require_of_versions(!home.has("earlier").await?, "Kept", "--last has undone an earlier deletion")?;
        let returns = !step.is("remake") || step.is("overwrite") || directory_mode == 0o755;
        let why = if returns { "--last has not restored the file" } else { "a file has returned into a more open directory" };
        home.require_of_versions(home.has("later").await? == returns, "Kept", why)?;

        if returns {
            let mut node = home.node;
            for (entry, mode) in [("d", directory_mode), ("later", file_mode)] {
                let (found, uid, now) = home.stat(node, entry).await?.ok_or(Stop::Skipped)?;
                let why = format!("{entry} had the mode {mode:o}, and returns with {now:o} for user {uid}");
                home.require_of_versions(uid == OWNER.uid && now == mode, "Kept", &why)?;
                node = found;
            }
            let cells = home.call("read", kept::read(user.vfs(), node)).await??;
            home.require_of_versions(*cells == [home.id; PIECE_CELLS as usize], "Kept", "the restored file has other bytes")?;
        }

        run.count("restores by users judged");
        Ok(())
    })
    .await
}

/// The owner replaces a private file, and writes its old version to another path. A stranger cannot, and the present file stays.
pub async fn copy_version(run: &Run, step: &Values) -> Result<(), Broken> {
    let _operator = run.operator.lock().await;
    on_mount(run, step, async |user| {
        if run.settings.is("previous_level") || !surely_keeps_versions(run, user.place) || run.model.borrow().buckets[&user.place].has_quota
        {
            return Err(Stop::Skipped);
        }

        let mut home = Home::create(user).await?;
        let old = (home.id, home.write(home.node, "file", 0o600, step.get("pieces") as u32).await?);
        sleep(FINISH_TIME_MAX).await;
        home.call("unlink", user.vfs().unlink(home.node, name("file"))).await?;
        home.id = run.recorder.write_id();
        let present = (home.id, home.write(home.node, "file", 0o600, 1).await?);

        let version = home.old_version().await?;
        let stolen = home.restore_to(STRANGER, version).await?;
        home.require_of_versions(stolen.is_err(), "Kept", "a stranger has copied a private version")?;

        home.expect_bytes(old.1);
        let copied = home.restore_to(OWNER, version).await?;
        if matches!(copied, Err(MetaError::NoSpace)) && run.is_small(site_of(user.place)) {
            return Err(Stop::Skipped);
        }
        home.require_of_versions(copied.is_ok(), "Kept", &format!("a version cannot be copied: {copied:?}"))?;

        for (entry, (id, pieces)) in [("copy", old), ("file", present)] {
            let found = home.stat(home.node, entry).await?;
            home.require_of_versions(found.is_some(), "Kept", &format!("{entry} is missing"))?;
            let cells = home.call("read", kept::read(user.vfs(), found.ok_or(Stop::Skipped)?.0)).await??;
            let is_right = cells.len() == (pieces * PIECE_CELLS) as usize && cells.iter().all(|cell| *cell == id);
            home.require_of_versions(is_right, "Kept", &format!("{entry} has other bytes after a copy of a version"))?;
        }

        run.count("copies of versions judged");
        Ok(())
    })
    .await
}
