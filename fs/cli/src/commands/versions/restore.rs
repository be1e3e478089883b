//! `holdfast versions restore`. It names every path that does not return as it was.

use super::source::Source;
use super::{JsonArray, each_version, path_of};
use crate::args::duration::counted;
use crate::args::moment::{self, Moment};
use crate::args::versions::Restore;
use crate::output::human;
use crate::prompt::{self, Asking};
use crate::table::printable;
use anyhow::ensure;
use holdfast_fs_daemon::api::FileVersion;
use holdfast_objstore_proto::meta::{RestoreTarget, VersionRestore};

#[derive(Default)]
struct Counts {
    files: u64,
    bytes: u64,
    directories: u64,
    changed: u64,
    blocked: u64,
    skipped: u64,
    /// Withheld or kept.
    others: u64,
}

impl Counts {
    fn add(&mut self, version: &FileVersion) {
        match version.outcome.as_deref().unwrap_or_default() {
            "changed" => self.changed += 1,
            "blocked" => self.blocked += 1,
            "skipped" => self.skipped += 1,
            "withheld" | "kept" => self.others += 1,
            _ if version.kind == "directory" => self.directories += 1,
            _ => {
                self.files += 1;
                self.bytes = self.bytes.saturating_add(version.bytes);
            }
        }
    }

    fn returned(&self) -> String {
        let directories = crate::commands::fs::jobs::counted(self.directories, "directory", "directories");
        format!("{} ({}) and {directories}", counted(self.files, "file"), human(self.bytes))
    }
}

pub async fn run(args: Restore) -> anyhow::Result<()> {
    let mut source = Source::open(&args.subject).await?;
    let json = args.subject.json;

    let target = match (args.at, args.version_id) {
        (Some(Moment::At(ns)), _) => RestoreTarget::At(ns),
        (Some(Moment::Ago(span)), _) => RestoreTarget::Ago(span.as_nanos() as i64),
        (None, Some(id)) => RestoreTarget::Version(id),
        (None, None) if args.last => RestoreTarget::Last,
        (None, None) if args.all || json || !prompt::is_interactive() => RestoreTarget::All,
        (None, None) => ask(&mut source).await?,
    };
    let how = VersionRestore { target, overwrites: args.overwrite, is_dry_run: args.dry_run };

    let mut array = JsonArray::default();
    let mut counts = Counts::default();
    let visit = |version: &FileVersion| {
        counts.add(version);
        if json { array.push(version) } else { show(version, how.is_dry_run) }
    };
    let older = each_version(async |after| source.page(Some(how), after).await, true, visit).await?;

    let Counts { files, directories, changed, blocked, skipped, others, .. } = counts;
    if json {
        array.end();
    } else if files + directories + changed + blocked + skipped + others == 0 {
        println!("nothing to restore in {}; `holdfast versions list` shows its versions and their times", source.name());
    } else {
        println!("{} {} in {}", if how.is_dry_run { "would restore" } else { "restored" }, counts.returned(), source.name());
        if changed > 0 {
            println!("left {} with other contents; --overwrite restores those too", counted(changed, "file"));
        }
    }

    if older > 0 {
        let note = format!("left {}; --all restores those too", counted(older, "older deleted name"));
        if json { eprintln!("{note}") } else { println!("{note}") }
    }

    ensure!(blocked == 0, "{} cannot return, because something else has the name; move that away and try again", counted(blocked, "path"));
    ensure!(skipped == 0, "skipped {}; the output gives the reasons", counted(skipped, "path"));
    Ok(())
}

/// Asks if the latest deletion is not the only one.
async fn ask(source: &mut Source) -> anyhow::Result<RestoreTarget> {
    let how = VersionRestore { target: RestoreTarget::Last, overwrites: false, is_dry_run: true };
    let mut counts = Counts::default();
    let older = each_version(async |after| source.page(Some(how), after).await, true, |version| counts.add(version)).await.unwrap_or(0);
    if older == 0 {
        return Ok(RestoreTarget::All);
    }
    let last = format!("only the latest deletion, with {}", counts.returned());
    let all = format!("that and {}", counted(older, "older deleted name"));
    let wants_all = Asking::OnTerminal.prefers_second(&format!("Restoring {}", source.name()), [(&last, "--last"), (&all, "--all")])?;
    Ok(if wants_all { RestoreTarget::All } else { RestoreTarget::Last })
}

fn show(version: &FileVersion, is_dry_run: bool) {
    let outcome = version.outcome.as_deref().unwrap_or_default();
    let mut notes = Vec::from_iter(version.reason.as_deref().map(printable));
    if version.nearest == Some(true) {
        notes.push(format!("it has no version of that time; the nearest is of {}", moment::shown(version.created_ns)));
    }
    if version.incomplete {
        notes.push("its writer was cut off".into());
    }
    if is_dry_run || matches!(outcome, "blocked" | "skipped") || !notes.is_empty() {
        let word = outcome.replace("restored", "restore").replace("overwritten", "overwrite");
        let notes = if notes.is_empty() { String::new() } else { format!(" ({})", notes.join("; ")) };
        println!("{word:<9} {}{notes}", path_of(version));
    }
}
