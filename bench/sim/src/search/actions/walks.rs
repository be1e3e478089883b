//! Programs that go through a whole directory, so that the mount guesses what they will use next.

use super::files::{on_mount, tolerate, until_timeout, write_file};
use crate::Broken;
use crate::search::files::{CALLER, Done, Stop, User, find};
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_fs_vfs::{DirItem, Error, NodeId, SetAttrArgs};
use std::collections::BTreeSet;

const DIRECTORIES: [&str; 5] = ["m/a/", "m/b/", "m/t/", "m/k0/", "m/k1/"];
/// Enough to pass the first misses of a walk.
const FILES_MAX: usize = 40;
/// The tree of [`hand_over`]. Its name makes it a bulk set.
const TREE: &str = "m/kw/";
const TREE_FILES: usize = 24;

/// Lists a directory and reads its files (0), changes their modes (1) or does nothing more (2). With 3 it reads them without a listing.
pub async fn walk(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let prefix = DIRECTORIES[step.index("dir") % DIRECTORIES.len()];
        let paths = Vec::from_iter(run.model.borrow_mut().tree(user.place).names.keys().filter(|path| path.starts_with(prefix)).cloned());
        let dir = user.parent(prefix).await?.0;
        if step.get("how") != 3 {
            check_listing(user, dir, prefix, &paths).await?;
        }
        for path in until_timeout(paths.iter().take(FILES_MAX)) {
            match step.get("how") {
                0 | 3 => tolerate(user.read(path).await)?,
                1 => tolerate(change_mode(user, dir, &path[prefix.len()..]).await)?,
                _ => {}
            }
        }
        Ok(())
    })
    .await
}

/// One mount writes a small tree, and two mounts walk it in turn. Their guesses list ahead and send hints.
pub async fn hand_over(run: &Run, step: &Values) -> Result<(), Broken> {
    let files = tree_files(step.is("nested"));
    on_mount(run, step, async |user| write_tree(user, &files).await).await?;

    for (mount, how) in [("other", "how"), ("third", "then")] {
        let Some(user) = run.user(step.index(mount)).await else { continue };
        user.perform(walk_tree(&user, &files, step.get(how))).await?;
    }
    Ok(())
}

/// The directory and the name of each file.
pub(super) fn tree_files(is_nested: bool) -> Vec<(String, String)> {
    let directory = |file: usize| format!("{TREE}{}/", if is_nested { file } else { 0 });
    (0..TREE_FILES).map(|file| (directory(file), file.to_string())).collect()
}

pub(super) async fn write_tree(user: &User<'_>, files: &[(String, String)]) -> Done {
    for (prefix, name) in until_timeout(files.iter()) {
        tolerate(write_file(user, &format!("{prefix}{name}"), 1, 0, false).await)?;
    }
    user.sync_names().await
}

/// Reads the files (0), changes their modes (1), removes them (2) or rewrites them (3).
pub(super) async fn walk_tree(user: &User<'_>, files: &[(String, String)], how: u64) -> Done {
    check_listing(user, user.parent(TREE).await?.0, TREE, &[]).await?;

    let mut listed = None;
    for (prefix, name) in until_timeout(files.iter()) {
        let path = format!("{prefix}{name}");
        let dir = user.parent(prefix).await?.0;
        if listed.replace(prefix) != Some(prefix) {
            let paths = Vec::from_iter(files.iter().filter(|(other, _)| other == prefix).map(|(_, name)| format!("{prefix}{name}")));
            check_listing(user, dir, prefix, &paths).await?;
        }

        match how {
            0 => tolerate(user.read(&path).await)?,
            1 => tolerate(change_mode(user, dir, name).await)?,
            2 => tolerate(user.unlink(&path).await)?,
            _ => tolerate(write_file(user, &path, 1, 0, false).await)?,
        }
    }
    Ok(())
}

/// The listing has each name that exists throughout once, and none that is absent throughout.
async fn check_listing(user: &User<'_>, dir: NodeId, prefix: &str, paths: &[String]) -> Done {
    let claimed = Vec::from_iter(paths.iter().filter_map(|path| Some((path, user.claim_name(path).ok()?, user.target(path).ok()?))));
    let sessions_ended = user.vfs().sessions_ended();

    let mut names = Vec::new();
    let mut after = 0;
    loop {
        let mut page = Vec::new();
        let mut fill = |item: &DirItem| {
            page.push((item.next, String::from_utf8_lossy(&item.name).into_owned()));
            true
        };
        match user.call(user.vfs().readdirplus(dir, after, &mut fill)).await {
            Err(Error::NotFound | Error::Stale) => return Err(Stop::Skipped),
            listed => listed.map_err(|error| user.fail("readdir", error))?,
        }
        let Some((last, _)) = page.last() else { break };
        after = *last;
        names.extend(page.into_iter().map(|(_, name)| format!("{prefix}{name}")));
    }

    // A DELETE or a lost session may have replaced the directory.
    if user.parent(prefix).await?.0 != dir || user.vfs().sessions_ended() != sessions_ended {
        return Err(Stop::Skipped);
    }
    let unchanged = claimed.iter().filter(|(path, _, target)| user.target(path).ok() == Some(*target));
    for (path, _, target) in unchanged {
        let count = names.iter().filter(|name| name == path).count();
        if count != usize::from(target.is_some()) {
            return Err(("Kept", format!("a listing shows {path} {count} times among {:?}", BTreeSet::from_iter(&names))).into());
        }
    }
    Ok(())
}

async fn change_mode(user: &User<'_>, dir: NodeId, name: &str) -> Done {
    let chmod = async {
        let node = find(user.vfs(), dir, name).await?.ok_or(Error::NotFound)?;
        user.vfs().setattr(CALLER, node, SetAttrArgs { mode: Some(0o664), ..SetAttrArgs::default() }).await
    };
    match user.call(chmod).await {
        Ok(_) | Err(Error::NotFound | Error::Stale) => Ok(()),
        Err(error) => Err(user.fail("chmod", error)),
    }
}
