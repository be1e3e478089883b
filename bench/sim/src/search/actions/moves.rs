//! A program that moves files in and never syncs, and a second writer that meets those files.

use super::files::{on_mount, tolerate, until_timeout, write_file};
use crate::Broken;
use crate::search::plan::Values;
use crate::search::properties::kept;
use crate::search::run::Run;
use holdfast_fs_vfs::Error;
use std::time::Duration;

/// No other action uses these directories.
fn directory(step: &Values) -> String {
    format!("m/i{}", step.get("dir"))
}

/// Saves new files, `gap` ms apart, and stops at its first error. With `early`, the first name is committed before its data.
pub async fn move_in(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        for number in until_timeout(0..step.get("count")) {
            let (open, _claimed) = user.open(&format!("{}/{}-{number}", directory(step), step.get("seed")), true).await?;
            if number == 0 && step.is("early") {
                user.sync_names().await?;
            }
            user.write(&open, 0, 2 * step.index("kib"), 0).await?;
            user.close(&open).await?;

            drop(open);
            tokio::time::sleep(Duration::from_millis(step.get("gap"))).await;
        }
        Ok(())
    })
    .await
}

/// Lists the directory, which evicts a mount that lingers with changes in it.
/// It then overwrites (1), deletes (2) or replaces (3) the files that it has found.
pub async fn meddle(run: &Run, step: &Values) -> Result<(), Broken> {
    on_mount(run, step, async |user| {
        let files = match user.call(kept::list_below(user.vfs(), &directory(step))).await {
            Err(Error::NotFound | Error::Stale) => Vec::new(),
            listed => listed.map_err(|error| user.fail("a listing", error))?,
        };

        for (path, node) in until_timeout(files.into_iter()) {
            user.vfs().forget(&[(node, 1)]);
            if step.get("how") >= 2 {
                tolerate(user.unlink(&path).await)?;
            }
            // The first descriptor may report the other mount's loss.
            for _ in 0..2 * (step.get("how") % 2) {
                tolerate(write_file(user, &path, 3, 0, true).await)?;
            }
        }
        Ok(())
    })
    .await
}
