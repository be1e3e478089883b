//! Questions asked before a destructive step.

mod ambiguity;
mod removal;

pub use ambiguity::Asking;
pub use removal::{DRY_RUN_ENDED, ask_despite};

use anyhow::ensure;
use holdfast_objstore_base::real::device::{self, DeviceFacts};
use holdfast_objstore_host::layout::Layout;
use std::io::{BufRead, IsTerminal, Write};
use std::path::Path;
use std::time::Duration;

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
    crate::args::announce_cluster(!yes && is_interactive());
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

/// Whether standard input is a terminal that this process may read. A background job would be stopped instead.
pub fn is_interactive() -> bool {
    // SAFETY: both calls only return a number.
    let (foreground, own) = unsafe { (libc::tcgetpgrp(libc::STDIN_FILENO), libc::getpgrp()) };
    std::io::stdin().is_terminal() && (foreground <= 0 || foreground == own)
}

/// Asks on standard error, because standard output may go to a file. `None` if no answer came within `patience`.
fn answer(question: &str, patience: Option<Duration>) -> std::io::Result<Option<String>> {
    eprint!("{question}");
    if let Some(patience) = patience {
        let mut input = libc::pollfd { fd: libc::STDIN_FILENO, events: libc::POLLIN, revents: 0 };
        // SAFETY: `input` is one valid entry and outlives the call.
        if unsafe { libc::poll(&mut input, 1, patience.as_millis() as i32) } <= 0 {
            eprintln!();
            return Ok(None);
        }
    }
    let mut line = String::new();
    std::io::stdin().read_line(&mut line)?;
    Ok(Some(line.trim().into()))
}
