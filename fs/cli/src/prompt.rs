//! Questions asked before a destructive step.

use anyhow::ensure;
use holdfast_objstore_base::real::device::{self, DeviceFacts};
use holdfast_objstore_host::layout::Layout;
use std::io::{BufRead, IsTerminal, Write};
use std::path::Path;

/// Asks before devices are formatted: on a terminal a question, else only `--format-devices` says yes.
pub fn ask(layout: &Layout, yes: bool) -> anyhow::Result<()> {
    if !yes {
        said_yes(&layout.osds.iter().map(|(_, p)| p.as_path()).collect::<Vec<_>>())?;
    }
    Ok(())
}

/// Asks whether these devices may be formatted. Answers true, or an error.
pub fn said_yes(paths: &[&Path]) -> anyhow::Result<bool> {
    let facts: Vec<DeviceFacts> = paths.iter().map(|p| device::facts(p)).collect::<Result<_, _>>()?;
    let list: Vec<String> = facts.iter().map(|f| format!("{} ({}, {} MiB)", f.path.display(), f.model, f.bytes >> 20)).collect();
    ensure!(
        std::io::stdin().is_terminal(),
        "{} would be formatted, and there is no terminal to confirm on: pass --format-devices; nothing was changed",
        list.join(", ")
    );
    let mut out = std::io::stderr();
    for line in &list {
        writeln!(out, "  {line}")?;
    }
    write!(out, "Everything on {} will be lost. Format? Type yes: ", if list.len() == 1 { "this device" } else { "these devices" })?;
    out.flush()?;
    let mut answer = String::new();
    std::io::stdin().lock().read_line(&mut answer)?;
    ensure!(answer.trim() == "yes", "not formatted; nothing was changed");
    Ok(true)
}

/// Asks before `action`, unless `--yes` was given.
pub fn confirm(action: &str, yes: bool) -> anyhow::Result<()> {
    if yes {
        return Ok(());
    }
    ensure!(std::io::stdin().is_terminal(), "nothing was changed; pass --yes to {action}");
    print!("{action}? Type yes: ");
    std::io::stdout().flush()?;
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    ensure!(line.trim() == "yes", "nothing was changed");
    Ok(())
}
