//! `holdfast versions`, and `bucket set --keep-versions`. Each command goes through the history in pages, and prints as it goes.

mod copy;
mod restore;
mod source;

use crate::args::duration::counted;
use crate::args::moment;
use crate::args::versions::{Keeping, Versions};
use crate::bucket_path::Connected;
use crate::callers::CallerNames;
use crate::output::human;
use crate::prompt;
use crate::table::{escaped, print_json, printable};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, FileVersion};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use serde::Serialize;
use source::Source;
use std::io::IsTerminal;

const PROGRESS_EVERY_NS: u64 = 2_000_000_000;
/// The warnings of a purge.
const NOTES_MAX: usize = 100;

pub async fn run(command: Versions) -> anyhow::Result<()> {
    match command {
        Versions::List(subject) => list(&mut Source::open_for_listing(&subject).await?, subject.json).await,
        Versions::Restore(args) => match args.to.clone() {
            Some(to) => copy::run(&args, &to).await,
            None => restore::run(args).await,
        },
        Versions::Purge { yes, dry_run, subject } => purge(&mut source::connect(&subject).await?, yes, dry_run, subject.json).await,
    }
}

/// How long a bucket keeps old versions, and what they take.
pub fn describe_kept(bucket: &str, kept: &api::KeptVersions, quota: Option<api::Limits>) -> String {
    let period = kept.days.map_or("until they are purged".into(), |days| format!("for {}", counted(days.into(), "day")));
    let place = if quota.is_some_and(|quota| quota.live_only()) { "outside its quota" } else { "of its usage" };
    let size = kept.bytes.map_or(String::new(), |bytes| format!("; they take {} {place}", human(bytes)));
    format!("{bucket} keeps old versions {period}{size}{}", if kept.suspended { "; versioning is suspended" } else { "" })
}

pub async fn keep(client: &mut Client, bucket: &str, keeping: Keeping, yes: bool) -> anyhow::Result<()> {
    let days = if let Keeping::Days(days) = keeping { Some(days) } else { None };
    let request = |confirmed| api::KeepVersionsRequest { bucket: bucket.into(), days, suspend: keeping == Keeping::Off, confirmed };
    let mut reply = client.call(request(false)).await?;
    if !reply.risks.is_empty() {
        reply.risks.iter().for_each(|risk| println!("{risk}"));
        prompt::confirm("shorten the time", yes)?;
        reply = client.call(request(true)).await?;
    }
    match keeping {
        Keeping::Days(days) => println!("{bucket} keeps deleted and overwritten files for {}", counted(days.into(), "day")),
        Keeping::Forever => println!("{bucket} keeps deleted and overwritten files until they are purged"),
        Keeping::Off => println!(
            "{bucket} keeps no further versions; its old ones stay until they expire or are purged, but a change of a file replaces its version `null`"
        ),
    }
    reply.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
    Ok(())
}

/// Visits the versions of all pages. With `shows_progress`, it says on standard error how far it has come.
/// Returns the number of names that `--last` has passed over.
async fn each_version(
    mut fetch: impl AsyncFnMut(Option<Vec<u8>>) -> anyhow::Result<api::VersionsPage>,
    shows_progress: bool,
    mut visit: impl FnMut(&FileVersion),
) -> anyhow::Result<u64> {
    let mut older = 0;
    let mut after = None;
    let mut count = 0;
    let mut shown_ns = RealClock.boot_ns();

    loop {
        let page = fetch(after).await?;
        page.versions.iter().for_each(&mut visit);
        count += page.versions.len() as u64;
        older += page.older;
        after = page.next;

        if after.is_none() {
            return Ok(older);
        }
        if shows_progress && RealClock.boot_ns() - shown_ns >= PROGRESS_EVERY_NS {
            shown_ns = RealClock.boot_ns();
            let place = page.versions.last().map_or(String::new(), |last| format!(", at {}", path_of(last)));
            eprintln!("{} so far{place}", counted(count, "version"));
        }
    }
}

fn path_of(version: &FileVersion) -> String {
    let path = escaped(version.raw_path.as_deref().unwrap_or(version.path.as_bytes()));
    if version.kind == "directory" && !path.ends_with('/') { path + "/" } else { path }
}

/// A JSON array that is printed one element at a time, so that its length does not matter.
#[derive(Default)]
struct JsonArray {
    has_begun: bool,
}

impl JsonArray {
    fn push(&mut self, version: &FileVersion) {
        print!("{}\n  {}", if self.has_begun { "," } else { "[" }, serde_json::json!(version));
        self.has_begun = true;
    }

    fn end(self) {
        println!("{}", if self.has_begun { "\n]" } else { "[]" });
    }
}

async fn list(source: &mut Source, json: bool) -> anyhow::Result<()> {
    let line = |[time, id, size, state, by, path]: [&str; 6]| println!("{time:<19}  {id:<16}  {size:>10}  {state:<14}  {by:<24}  {path}");
    let mut names = CallerNames::default();
    let mut array = JsonArray::default();
    let mut is_empty = true;
    let fetch = async |after| source.page(None, after).await;

    each_version(fetch, !std::io::stdout().is_terminal(), |version| {
        if json {
            return array.push(version);
        }
        if std::mem::take(&mut is_empty) {
            line(["TIME", "VERSION", "SIZE", "STATE", "BY", "PATH"]);
        }

        let size = match version.kind.as_str() {
            "file" => human(version.bytes),
            "deleted" => "-".into(),
            kind => kind.into(),
        };
        let state = match version {
            _ if version.kind == "deleted" => "deleted",
            FileVersion { current: true, .. } => "current",
            _ => "old",
        };
        let state = [state, if version.locked { ",locked" } else { "" }, if version.incomplete { ",incomplete" } else { "" }].concat();
        let by = version.caller.as_ref().map_or_else(|| "-".into(), |caller| names.describe(caller));
        line([&moment::shown(version.created_ns), &version.version_id, &size, &state, &by, &path_of(version)]);
    })
    .await?;

    if json {
        array.end();
    } else if is_empty {
        println!("{} has no versions; a file gets one a few seconds after it is closed", source.name());
    }
    Ok(())
}

#[derive(Default, Serialize)]
struct Purged {
    /// Of files.
    versions: u64,
    bytes: u64,
    locked: u64,
    /// Markers and records count too.
    #[serde(skip)]
    rows: u64,
    #[serde(skip)]
    kept_directories: u64,
    /// What stays readable, and why.
    #[serde(skip)]
    notes: Vec<String>,
}

async fn purge_pass(place: &mut Connected, dry_run: bool) -> anyhow::Result<Purged> {
    let mut sums = Purged::default();
    let Connected { client, bucket, path, .. } = place;
    let fetch = async |after| client.call(api::PurgeVersionsRequest { bucket: bucket.clone(), path: path.clone(), after, dry_run }).await;
    each_version(fetch, true, |version| {
        if let Some(reason) = version.reason.as_ref().filter(|_| sums.notes.len() < NOTES_MAX) {
            sums.notes.push(format!("{} ({}): {}", path_of(version), version.version_id, printable(reason)));
        }
        if version.outcome.as_deref() == Some("purged") {
            sums.rows += 1;
            sums.versions += u64::from(version.kind == "file");
            sums.bytes = sums.bytes.saturating_add(version.bytes);
        } else {
            sums.locked += u64::from(version.locked && !version.current);
            sums.kept_directories += u64::from(version.kind == "directory");
        }
    })
    .await?;
    Ok(sums)
}

async fn purge(place: &mut Connected, yes: bool, dry_run: bool, json: bool) -> anyhow::Result<()> {
    /// Each further pass removes the records of one more level of directories. The limit ends a race with a busy writer.
    const PASSES_MAX: usize = 64;

    let name = format!("{}:/{}", place.bucket, escaped(&place.path));
    let describe = |sums: &Purged| format!("{} ({}) in {name}", counted(sums.versions, "old version"), human(sums.bytes));

    let mut sums = purge_pass(place, true).await?;
    sums.notes.iter().for_each(|note| eprintln!("warning: {note}"));

    if !dry_run && sums.rows > 0 {
        prompt::confirm(&format!("remove {} for good", describe(&sums)), yes)?;
        sums = Purged::default();
        for _ in 0..PASSES_MAX {
            let pass = purge_pass(place, false).await?;
            sums = Purged { versions: sums.versions + pass.versions, bytes: sums.bytes.saturating_add(pass.bytes), ..pass };
            if sums.rows == 0 || sums.kept_directories == 0 {
                break;
            }
        }
    }

    if json {
        return print_json(&sums);
    }
    println!("{} {}", if dry_run { "would remove" } else { "removed" }, describe(&sums));
    if sums.locked > 0 {
        println!("object lock keeps {}", counted(sums.locked, "old version"));
    }
    Ok(())
}
