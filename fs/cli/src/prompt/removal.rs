//! `--dry-run`, and the question on a terminal, for the commands that remove data. A script is never asked.

use super::{answer, is_interactive};
use crate::args::Removal;
use crate::table::printable;
use anyhow::ensure;

impl Removal {
    pub fn may_ask(self) -> bool {
        !self.yes && !self.dry_run && is_interactive()
    }

    /// Whether to go on with `action`. `losses` gives a line for each consequence, and runs only if somebody will read them.
    /// A terminal is not asked if there is none.
    pub async fn permits(self, action: &str, losses: impl AsyncFnOnce() -> anyhow::Result<Vec<String>>) -> anyhow::Result<bool> {
        crate::args::announce_cluster(self.may_ask());
        if !self.dry_run && !self.may_ask() {
            return Ok(true);
        }
        let losses = losses().await?;
        if self.dry_run {
            losses.iter().for_each(|line| println!("{}", printable(line)));
            println!("{DRY_RUN_ENDED}");
        } else {
            ask_despite(&losses, action)?;
        }
        Ok(!self.dry_run)
    }
}

/// Shows the objections on a terminal, and fails unless the answer is yes. Without an objection it asks nothing.
pub fn ask_despite(objections: &[String], action: &str) -> anyhow::Result<()> {
    if !objections.is_empty() {
        objections.iter().for_each(|line| eprintln!("{}", printable(line)));
        ensure!(answer(&format!("{action}? Type yes: "), None)?.as_deref() == Some("yes"), "nothing was changed");
    }
    Ok(())
}

pub const DRY_RUN_ENDED: &str = "dry run: nothing was changed";
