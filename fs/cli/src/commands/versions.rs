//! `holdfast versions`, and `bucket set --keep-versions`. Each command goes through the history in pages, and prints as it goes.

use crate::args::duration::counted;
use crate::args::moment::{self, Moment};
use crate::args::versions::{Keeping, Subject, Versions};
use crate::bucket_path::{self, Connected};
use crate::output::human;
use crate::prompt;
use crate::table::{escaped, print_json, printable};
use anyhow::ensure;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, FileVersion};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use serde::Serialize;
use std::io::IsTerminal;

const PROGRESS_EVERY_NS: u64 = 2_000_000_000;

pub async fn run(command: Versions) -> anyhow::Result<()> {
    let (Versions::List(subject) | Versions::Restore { subject, .. } | Versions::Purge { subject, .. }) = &command;
    let Subject { path, bucket, json, of } = subject;
    let mut place = bucket_path::connect(path, bucket.clone(), of, "the versions").await?;
    ensure!(place.snapshot.is_none(), "{} is in a snapshot; give its path in the bucket", path.display());
    match command {
        Versions::List(_) => list(&mut place, *json).await,
        Versions::Restore { at, overwrite, dry_run, .. } => {
            let request = api::RestoreVersionsRequest { overwrite, dry_run, ..Default::default() };
            restore(&mut place, at, request, *json).await
        }
        Versions::Purge { yes, dry_run, .. } => purge(&mut place, yes, dry_run, *json).await,
    }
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
async fn each_version(
    mut fetch: impl AsyncFnMut(Option<Vec<u8>>) -> anyhow::Result<api::VersionsPage>,
    shows_progress: bool,
    mut visit: impl FnMut(&FileVersion),
) -> anyhow::Result<()> {
    let mut after = None;
    let mut count = 0;
    let mut shown_ns = RealClock.boot_ns();
    loop {
        let page = fetch(after).await?;
        page.versions.iter().for_each(&mut visit);
        count += page.versions.len() as u64;
        after = page.next;
        if after.is_none() {
            return Ok(());
        }
        if shows_progress && RealClock.boot_ns() - shown_ns >= PROGRESS_EVERY_NS {
            shown_ns = RealClock.boot_ns();
            let place = page.versions.last().map_or(String::new(), |last| format!(", at {}", path_of(last)));
            eprintln!("{} so far{place}", counted(count, "version"));
        }
    }
}

fn path_of(version: &FileVersion) -> String {
    escaped(version.raw_path.as_deref().unwrap_or(version.path.as_bytes())) + if version.kind == "directory" { "/" } else { "" }
}

fn name_of(place: &Connected) -> String {
    format!("{}:/{}", place.bucket, escaped(&place.path))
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

async fn list(place: &mut Connected, json: bool) -> anyhow::Result<()> {
    let line = |cells: [&str; 5]| println!("{:<19}  {:<16}  {:>10}  {:<14}  {}", cells[0], cells[1], cells[2], cells[3], cells[4]);
    let mut array = JsonArray::default();
    let mut is_empty = true;
    let Connected { client, bucket, path, .. } = place;
    let fetch = async |after| client.call(api::ListVersionsRequest { bucket: bucket.clone(), path: path.clone(), after }).await;
    each_version(fetch, !std::io::stdout().is_terminal(), |version| {
        if json {
            return array.push(version);
        }
        if std::mem::take(&mut is_empty) {
            line(["TIME", "VERSION", "SIZE", "STATE", "PATH"]);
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
        line([&moment::shown(version.created_ns), &version.version_id, &size, &state, &path_of(version)]);
    })
    .await?;
    if json {
        array.end();
    } else if is_empty {
        println!("{} has no versions; a file gets one a few seconds after it is closed", name_of(place));
    }
    Ok(())
}

async fn restore(place: &mut Connected, at: Option<Moment>, mut request: api::RestoreVersionsRequest, json: bool) -> anyhow::Result<()> {
    request.bucket = place.bucket.clone();
    request.path = place.path.clone();
    match at {
        Some(Moment::At(ns)) => request.at_ns = Some(ns),
        Some(Moment::Ago(span)) => request.ago_ns = Some(span.as_nanos() as i64),
        None => {}
    }
    let mut array = JsonArray::default();
    let [mut files, mut bytes, mut directories, mut changed, mut blocked] = [0_u64; 5];
    let fetch = async |after| place.client.call(api::RestoreVersionsRequest { after, ..request.clone() }).await;
    each_version(fetch, true, |version| {
        let outcome = version.outcome.as_deref().unwrap_or_default();
        match outcome {
            "changed" => changed += 1,
            "blocked" => blocked += 1,
            _ if version.kind == "directory" => directories += 1,
            _ => {
                files += 1;
                bytes = bytes.saturating_add(version.bytes);
            }
        }
        if json {
            array.push(version);
        } else if request.dry_run || outcome == "blocked" || version.incomplete {
            let word = outcome.replace("restored", "restore").replace("overwritten", "overwrite");
            println!("{word:<9} {}{}", path_of(version), if version.incomplete { " (its writer was cut off)" } else { "" });
        }
    })
    .await?;
    if json {
        array.end();
    } else if files + directories + changed + blocked == 0 {
        println!("nothing to restore in {}; `holdfast versions list` shows its versions and their times", name_of(place));
    } else {
        let verb = if request.dry_run { "would restore" } else { "restored" };
        let directories = super::fs::jobs::counted(directories, "directory", "directories");
        println!("{verb} {} ({}) and {directories} in {}", counted(files, "file"), human(bytes), name_of(place));
        if changed > 0 {
            println!("left {} with other contents; --overwrite restores those too", counted(changed, "file"));
        }
    }
    ensure!(blocked == 0, "{} cannot return, because something else has the name; move that away and try again", counted(blocked, "path"));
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
}

async fn purge_pass(place: &mut Connected, dry_run: bool) -> anyhow::Result<Purged> {
    let mut sums = Purged::default();
    let Connected { client, bucket, path, .. } = place;
    let fetch = async |after| client.call(api::PurgeVersionsRequest { bucket: bucket.clone(), path: path.clone(), after, dry_run }).await;
    each_version(fetch, true, |version| {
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
    let name = name_of(place);
    let describe = |sums: &Purged| format!("{} ({}) in {name}", counted(sums.versions, "old version"), human(sums.bytes));
    let mut sums = purge_pass(place, true).await?;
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
