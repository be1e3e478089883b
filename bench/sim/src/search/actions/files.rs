//! Programs that open a file, work on it and close it.

use super::path;
use crate::Broken;
use crate::cluster::name;
use crate::search::files::{CALLER, Done, Open, Stop, User, find};
use crate::search::plan::Values;
use crate::search::properties::kept;
use crate::search::properties::told::Reports;
use crate::search::run::Run;
use holdfast_fs_vfs::{Error, MknodArgs, RenameArgs, SetAttrArgs, SetXattrArgs};
use holdfast_objstore_client::Objects;
use holdfast_objstore_proto::meta::{Kind, XATTR_ACCESS_ACL, XATTR_DEFAULT_ACL, XattrCondition};
use std::time::Duration;
use tokio::time::Instant;

/// In an outage, each call may fail only after 30 s. A program that tried hundreds of files would look like a hang.
const PROGRAM_TIME_MAX: Duration = Duration::from_secs(120);

/// Runs a program on the mount that the step names.
pub async fn on_mount(run: &Run, step: &Values, program: impl AsyncFnOnce(&User) -> Done) -> Result<(), Broken> {
    let Some(user) = run.user(step.index("mount")).await else { return Ok(()) };
    user.perform(program(&user)).await
}

/// Goes on after a call that was skipped, or has failed for a cause in the plan.
pub fn tolerate<T>(done: Done<T>) -> Done {
    if let Err(Stop::Broken(broken)) = done { Err(Stop::Broken(broken)) } else { Ok(()) }
}

/// The files that a program begins to work on before its time is over.
pub fn until_timeout<T>(files: impl Iterator<Item = T>) -> impl Iterator<Item = T> {
    let began = Instant::now();
    files.take_while(move |_| began.elapsed() < PROGRAM_TIME_MAX)
}

pub async fn write_file(user: &User<'_>, path: &str, kib: usize, flags: i32, syncs: bool) -> Done {
    let (open, _claimed) = user.open(path, true).await?;
    if user.sizes(&open).1 > 0 {
        user.truncate(&open, 0).await?;
    }
    user.write(&open, 0, 2 * kib, flags).await?;
    if syncs {
        user.fsync(&open).await?;
    }
    user.close(&open).await
}

pub async fn write(run: &Run, step: &Values) -> Result<(), Broken> {
    let flags = if step.is("direct") { libc::O_DIRECT } else { 0 };
    on_mount(run, step, async |user| write_file(user, &path(step.get("path")), step.index("kib"), flags, step.is("sync")).await).await
}

/// Writes a file in three pieces, `gap` ms apart, and syncs it. A fault that begins meanwhile meets unflushed shards.
pub async fn stream(run: &Run, step: &Values) -> Result<(), Broken> {
    // A shorter piece would be written inline.
    let cells = 2 * step.index("kib").clamp(70, 1024);
    on_mount(run, step, async |user| {
        let (open, _claimed) = user.open(&path(step.get("path")), true).await?;
        for piece in 0..3 {
            user.write(&open, piece * cells, cells, if step.is("direct") { libc::O_DIRECT } else { 0 }).await?;
            tokio::time::sleep(Duration::from_millis(step.get("gap"))).await;
        }
        user.fsync(&open).await?;
        user.close(&open).await
    })
    .await
}

/// Writes a temporary file, with `far` in another directory, and renames it over the real one.
pub async fn save(run: &Run, step: &Values) -> Result<(), Broken> {
    let real = path(step.get("path"));
    let temporary = format!("{}.tmp", if step.is("far") { path(step.get("path") + 3) } else { real.clone() });
    on_mount(run, step, async |user| {
        write_file(user, &temporary, step.index("kib"), 0, false).await?;
        user.rename(&temporary, &real, false).await
    })
    .await
}

/// Writes a file from O_TMPFILE, and keeps it open for a while. It may then get a name.
pub async fn write_unnamed(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (open, _claimed) = user.open_unnamed(&format!("{}.linked", path(step.get("path")))).await?;
        write_and_keep(user, &open, step).await?;
        if step.is("link") {
            user.link_unnamed(&open).await?;
        }
        user.close(&open).await
    })
    .await
}

pub async fn unlink_open(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (open, _claimed) = user.open(&path(step.get("path")), true).await?;
        user.unlink(&open.path).await?;
        write_and_keep(user, &open, step).await?;
        user.close(&open).await
    })
    .await
}

/// One program finds a file, another removes it, and then the first opens it, as the kernel does after a lookup.
pub async fn open_removed(run: &Run, step: &Values) -> Result<(), Broken> {
    let path = path(step.get("path"));
    let Some(other) = run.user(step.index("other")).await else { return Ok(()) };
    on_mount(run, step, async |user| {
        write_file(user, &path, step.index("kib"), 0, false).await?;
        let found = user.look_up(&path).await?;
        let (unlinking, unlinked) = tokio::sync::oneshot::channel::<()>();
        let unlink = async {
            let _unlinking = unlinking;
            if other.place == user.place { other.perform(other.unlink(&path)).await } else { Ok(()) }
        };
        let open = async {
            // The orphan's grace period starts at the commit. A stalled kernel can delay the reply beyond its end.
            let _ = tokio::time::timeout(Duration::from_millis(200), unlinked).await;
            tokio::time::sleep(Duration::from_millis(step.rng().below(300))).await;
            let (open, _claimed) = user.open_found(found).await?;
            user.reread(&open).await
        };
        let (unlinked, opened) = futures::join!(unlink, open);
        unlinked?;
        opened
    })
    .await
}

/// The reaper frees a file without a name within seconds, unless it is pinned.
async fn write_and_keep(user: &User<'_>, open: &Open, step: &Values) -> Done {
    user.write(open, 0, 2 * step.index("kib"), 0).await?;
    tokio::time::sleep(Duration::from_secs(step.get("seconds"))).await;
    if step.get("seconds") > 1 {
        user.fsync(open).await?;
    }
    user.reread(open).await
}

pub async fn update(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let ((open, _claimed), mut rng) = (user.open(&path(step.get("path")), false).await?, step.rng());
        for _ in 0..step.get("count") {
            let (at, len) = (rng.below(user.sizes(&open).1 as u64 + 8) as usize, 1 + rng.below(24) as usize);
            user.write(&open, at, len, [0, 0, 0, libc::O_DIRECT, libc::O_SYNC][rng.below(5) as usize]).await?;
        }
        if step.is("sync") {
            user.fsync(&open).await?;
        }
        user.close(&open).await
    })
    .await
}

/// A database syncs each of its writes. The mount learns that habit, and gets an allowance for long inline writes.
pub async fn commit(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let ((open, _claimed), mut rng) = (user.open(&path(step.get("path")), true).await?, step.rng());
        for _ in 0..step.get("count") {
            let at = rng.below(user.sizes(&open).1.min(2048) as u64 + 1) as usize;
            user.write(&open, at, 2 * step.index("kib").max(1), if step.is("direct") { libc::O_DIRECT } else { 0 }).await?;
            user.fsync(&open).await?;
        }
        user.close(&open).await
    })
    .await
}

/// A database overwrites scattered blocks and scans its file a few times, `gap` ms apart. Compaction may move the data meanwhile.
pub async fn scan(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let ((open, _claimed), mut rng) = (user.open(&path(step.get("path")), true).await?, step.rng());
        let cells = 2 * step.index("kib").max(1);
        if user.sizes(&open).1 < cells {
            user.write(&open, 0, cells, 0).await?;
            user.fsync(&open).await?;
        }

        for _ in 0..step.get("count") {
            user.write(&open, rng.below(cells as u64) as usize, 1 + rng.below(12) as usize, 0).await?;
        }
        user.fsync(&open).await?;

        if let Some(world) = run.site(0).world() {
            world.wires.miss_ranges(step.get("misses"));
        }

        // Short reads start the read-ahead within a small file.
        let piece_cells = (user.sizes(&open).1 / 12).clamp(8, 256);
        for _ in 0..3 {
            // A file of a real size would not stay in the cache.
            user.mount.access.objects.drop_caches();
            user.reread_in_pieces(&open, piece_cells).await?;
            tokio::time::sleep(Duration::from_millis(step.get("gap"))).await;
        }
        user.close(&open).await
    })
    .await
}

/// A job appends to its log after each result, while the batch with the previous line is being committed.
pub async fn log(run: &Run, step: &Values) -> Result<(), Broken> {
    let log = path(step.get("path"));
    on_mount(run, step, async |user| {
        for number in 0..step.get("count") {
            let job = async {
                tokio::task::yield_now().await;
                write_file(user, &format!("{log}.result{number}"), 20, 0, false).await?;
                let (open, _claimed) = user.open(&log, true).await?;
                user.write(&open, user.sizes(&open).1, 1, 0).await?;
                user.close(&open).await
            };
            let (synced, logged) = futures::future::join(user.sync_names(), job).await;
            tolerate(synced)?;
            logged?;
        }
        Ok(())
    })
    .await
}

pub async fn read(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| user.read(&path(step.get("path"))).await).await
}

/// A `stat` (0), a `chmod` (1) or a read (2) that claims nothing, so it meets other steps on the same file.
/// It may see any of their changes. Later reads show whether it has left a stale cache.
pub async fn intrude(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let path = path(step.get("path"));
        let (parent, last) = user.parent(&path).await?;
        let vfs = user.vfs();

        let call = async {
            let node = find(vfs, parent, last).await?.ok_or(Error::NotFound)?;
            let done = match step.get("how") {
                0 => vfs.getattr(node, None).await.map(|_| Ok(())),
                1 => vfs.setattr(CALLER, node, SetAttrArgs { mode: Some(0o664), ..SetAttrArgs::default() }).await.map(|_| Ok(())),
                _ => kept::read(vfs, node).await.map(|cells| cells.map(drop)),
            };
            // The kernel keeps an inode, and so its caches, long after its last use.
            if step.is("forget") {
                vfs.forget(&[(node, 1)]);
            }
            done
        };

        match user.call(call).await {
            Ok(judged) => Ok(judged?),
            Err(Error::NotFound | Error::Stale) => Ok(()),
            Err(error) => Err(user.fail("an intrusion", error)),
        }
    })
    .await
}

pub async fn truncate(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (open, _claimed) = user.open(&path(step.get("path")), false).await?;
        user.truncate(&open, 2 * step.index("kib")).await?;
        user.close(&open).await
    })
    .await
}

/// Then it zeroes `clusters` ranges around the file's end and writes into some, as a disk image does.
pub async fn punch(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let ((open, _claimed), mut rng) = (user.open(&path(step.get("path")), false).await?, step.rng());
        let size = user.sizes(&open).1 as u64 + 1;
        user.punch(&open, rng.below(size) as usize, 1 + rng.below(size) as usize).await?;
        for _ in 0..step.get("clusters") {
            let at = (user.sizes(&open).1 + 8).saturating_sub(rng.below(24) as usize);
            user.zero(&open, at, 8).await?;
            user.write(&open, at, rng.below(3) as usize, 0).await?;
        }
        user.close(&open).await
    })
    .await
}

/// Further copies after the first get names of their own. With `kib`, it first writes a missing source.
pub async fn copy(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        if step.is("kib") && user.target(&path(step.get("path")))?.is_none() {
            write_file(user, &path(step.get("path")), step.index("kib"), 0, false).await?;
        }
        let ((from, _claimed), mut rng) = (user.open(&path(step.get("path")), false).await?, step.rng());
        for number in 0..step.get("count") {
            let (to, _claimed) = user.open(&if number == 0 { path(step.get("to")) } else { format!("m/c/{number}") }, true).await?;
            user.copy(&from, &to, if step.is("whole") { 0 } else { rng.below(user.sizes(&from).1 as u64 + 1) as usize }).await?;
            user.close(&to).await?;
        }
        Ok(())
    })
    .await
}

pub async fn unlink(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| user.unlink(&path(step.get("path"))).await).await
}

pub async fn rename(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| user.rename(&path(step.get("path")), &path(step.get("to")), step.is("link")).await).await
}

pub async fn sync(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| if step.is("names") { user.sync_names().await } else { user.sync_mount(false).await }).await
}

/// An ACL that depends on an entry's name. That of `p` is no more than a mode.
fn acl(which: &'static [u8], entry: &[u8]) -> SetXattrArgs {
    let is_extended = entry[0] != b'p';
    let tags = [1u16, 2, 4, 16, 32].into_iter().filter(|tag| is_extended || !matches!(*tag, 2 | 16));

    let mut value = 2u32.to_le_bytes().to_vec();
    for tag in tags {
        value.extend(tag.to_le_bytes());
        value.extend(if tag == 32 { [5u8, 0] } else { [7, 0] });
        value.extend(u32::from(entry[0]).to_le_bytes());
    }
    SetXattrArgs { name: which.into(), value: value.into(), condition: XattrCondition::Always, clear_sgid: false }
}

/// The calls whose effects the reference state does not track. `meta check` judges what they leave.
pub async fn misc(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let (parent, vfs, mut rng) = (user.parent("misc/").await?.0, user.vfs(), step.rng());
        for _ in 0..12 {
            let ([entry, other], kind) = ([(); 2].map(|()| name(["p", "q", "r"][rng.below(3) as usize])), rng.below(12));
            let call = async {
                let rename = RenameArgs { parent, name: entry.clone(), new_parent: parent, new_name: other.clone(), flags: 0 };
                let make = |kind| MknodArgs { parent, name: entry.clone(), kind, mode: 0o755, rdev: 0 };
                let xattr =
                    SetXattrArgs { name: name("user.x"), value: entry.clone(), condition: XattrCondition::Always, clear_sgid: false };

                match kind {
                    // Only the xattrs of a new inode are queued.
                    0 => {
                        let dir = vfs.mknod(CALLER, make(Kind::Dir)).await?.attr.node;
                        vfs.setxattr(dir, xattr).await?;
                        vfs.setxattr(dir, acl(XATTR_ACCESS_ACL, &other)).await?;
                        vfs.setxattr(dir, acl(XATTR_DEFAULT_ACL, &entry)).await
                    }
                    1 => vfs.rmdir(parent, entry).await,
                    2 => vfs.symlink(CALLER, parent, entry, other).await.map(drop),
                    3 => vfs.unlink(parent, entry).await,
                    4 => vfs.rename_with_whiteout(CALLER, rename).await,
                    5 => vfs.rename(RenameArgs { flags: libc::RENAME_EXCHANGE, ..rename }).await,
                    6 => vfs.setattr(CALLER, parent, SetAttrArgs { mode: Some(0o775), ..SetAttrArgs::default() }).await.map(drop),
                    9 | 10 => {
                        // Two mounts can try to move two directories into each other.
                        let inner = find(vfs, parent, ["p", "q"][rng.below(2) as usize]).await?.ok_or(Error::NotFound)?;
                        let moved = vfs.rename(if kind == 9 {
                            RenameArgs { new_parent: inner, ..rename }
                        } else {
                            RenameArgs { parent: inner, ..rename }
                        });
                        moved.await.or_else(|error| if error == Error::Invalid { Ok(()) } else { Err(error) })
                    }
                    11 => vfs
                        .removexattr(parent, name("user.x"))
                        .await
                        .or_else(|error| if error == Error::NoAttribute { Ok(()) } else { Err(error) }),
                    7 if entry == other => vfs.setxattr(parent, acl(XATTR_DEFAULT_ACL, &entry)).await,
                    7 => vfs.setxattr(parent, xattr).await,
                    _ => {
                        let made = vfs.tmpfile(CALLER, parent, 0o644, libc::O_RDWR).await?;
                        let linked = async {
                            vfs.fallocate(made.open.handle, 0, 0, 4096).await.and(vfs.link(made.entry.attr.node, parent, entry).await)
                        };
                        let linked = linked.await;
                        vfs.release(made.open.handle);
                        linked.map(drop)
                    }
                }
            };

            match user.call(call).await {
                Ok(()) | Err(Error::NotFound | Error::Exists | Error::NotDir | Error::IsDir | Error::NotEmpty | Error::Stale) => {}
                // A file with a loss replaces no other. An exchange replaces nothing.
                Err(error) if matches!(kind, 4 | 9 | 10) => {
                    return Err(user.fail_reporting(Reports::Moved(None), &format!("call {kind}"), error));
                }
                Err(error) => return Err(user.fail(&format!("call {kind}"), error)),
            }
        }
        Ok(())
    })
    .await
}

pub async fn remount(run: &Run, step: &Values) -> Result<(), Broken> {
    let slot = step.index("mount") % run.clients.wanted.len();
    run.clients.wanted[slot].set(step.index("place"));
    let Some(place) = run.clients.running(slot).map(|mount| mount.place) else { return Ok(()) };
    let _gate = run.gates[place].write().await;
    match run.clients.running(slot).filter(|mount| mount.place == place) {
        Some(mount) => run.unmount(mount).await,
        None => Ok(()),
    }
}

pub async fn idle(_: &Run, step: &Values) -> Result<(), Broken> {
    tokio::time::sleep(Duration::from_secs(step.get("seconds"))).await;
    Ok(())
}
