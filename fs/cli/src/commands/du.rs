//! `holdfast du`: how much lies below a path, by directory or by owner. The mount answers any user, and the API an administrator.

mod totals;

use super::fs::jobs::counted;
use crate::args::UsageError;
use crate::args::du::{Du, Grouping};
use crate::bucket_path;
use crate::mount_channel::MountChannel;
use crate::output::human;
use crate::table::{escaped, print_json, render};
use anyhow::{Context, bail, ensure};
use holdfast_fs_daemon::api;
use holdfast_objstore_proto::meta::{SizeReply, SizeRequest};
use nix::unistd::User;
use serde_json::json;
use std::os::unix::ffi::OsStrExt;
use totals::{Row, Totals};

/// The skipped directories that the text names.
const NAMED_MAX: usize = 5;

pub async fn run(Du { path, depth, by, bucket, snapshot, json, of }: Du) -> anyhow::Result<()> {
    let is_on_mount = bucket.is_none() && bucket_path::split_bucket(&path).is_none();
    ensure!(snapshot.is_none() || !is_on_mount, UsageError("--snapshot needs --bucket, or a path such as BUCKET:/PATH"));
    let by_owner = by == Some(Grouping::Owner);
    let depth = depth.unwrap_or(u32::from(!by_owner));

    let mut totals = Totals::default();
    let channel = if is_on_mount && !of.names_cluster() { MountChannel::open(&path) } else { None };
    if let Some(channel) = channel {
        ask_mount(channel, depth, by_owner, &mut totals)
            .with_context(|| format!("cannot measure {}", escaped(path.as_os_str().as_bytes())))?;
    } else {
        let mut found = bucket_path::connect(&path, bucket, &of, "the sizes in a flat bucket").await?;
        let snapshot = snapshot.or(found.snapshot);
        let mut request = api::ListSizesRequest { bucket: found.bucket, snapshot, path: found.path, depth, by_owner, after: None };
        loop {
            request.after = totals.include(found.client.call(request.clone()).await?);
            if request.after.is_none() {
                break;
            }
        }
    }

    let top = path.as_os_str().as_bytes();
    let rows = totals.rows(by_owner);
    if json {
        let rows = Vec::from_iter(rows.iter().map(|row| json_row(row, by_owner)));
        return print_json(&json!({ "rows": rows, "skipped": totals.skipped }));
    }

    print!("{}", if by_owner { owner_table(&rows, top, depth) } else { directory_table(&rows, top) });
    report_skipped(&totals.skipped, top);
    Ok(())
}

fn ask_mount(mut channel: MountChannel, depth: u32, by_owner: bool, totals: &mut Totals) -> anyhow::Result<()> {
    const UNANSWERED: &str = "the mount has not answered; it has restarted meanwhile, or it runs an older release";

    let request = SizeRequest { path: channel.place.rest.as_os_str().as_bytes().to_vec().into(), depth, by_owner };
    channel.send(&request.encode()).context("the mount has refused the request")?;
    loop {
        match SizeReply::decode(&channel.receive("sizes").context(UNANSWERED)?).context("the mount's answer is malformed")? {
            SizeReply::Failed(why) => bail!("{why}"),
            SizeReply::Page { page, is_last } => {
                totals.include(api::SizesPage::of(page, None));
                if is_last {
                    return Ok(());
                }
            }
        }
    }
}

fn json_row(Row { path, uid, sum }: &Row, by_owner: bool) -> serde_json::Value {
    let mut row = json!({ "path": String::from_utf8_lossy(path), "bytes": sum.bytes, "files": sum.files });
    if str::from_utf8(path).is_err() {
        row["raw_path"] = json!(path);
    }
    if by_owner {
        row["uid"] = json!(uid);
        row["version_bytes"] = json!(sum.version_bytes);
        row["versions"] = json!(sum.versions);
    }
    row
}

/// The path as the user has typed it, and the part below it.
fn shown(top: &[u8], below: &[u8]) -> String {
    let separator: &[u8] = if below.is_empty() || top.ends_with(b"/") { b"" } else { b"/" };
    escaped([top, separator, below].concat())
}

/// Ends each line of a table with a path. [`render`] would escape its bytes a second time.
fn with_paths(table: &str, rows: &[Row], top: &[u8]) -> String {
    let width = table.lines().map(|line| line.chars().count()).max().unwrap_or(0);
    let paths = std::iter::once("PATH".to_string()).chain(rows.iter().map(|row| shown(top, &row.path)));
    table.lines().zip(paths).map(|(line, path)| format!("{line:<width$}  {path}\n")).collect()
}

fn directory_table(rows: &[Row], top: &[u8]) -> String {
    let cells = |row: &Row| vec![human(row.sum.bytes), row.sum.files.to_string()];
    with_paths(&render(&[">SIZE", ">FILES"], rows.iter().map(cells)), rows, top)
}

fn owner_table(rows: &[Row], top: &[u8], depth: u32) -> String {
    let mut names = std::collections::HashMap::new();
    let cells = |row: &Row| {
        let uid = row.uid.unwrap_or_default();
        let owner: &String = names.entry(uid).or_insert_with(|| owner_name(uid));
        vec![human(row.sum.bytes), row.sum.files.to_string(), human(row.sum.version_bytes), owner.clone()]
    };
    let table = render(&[">SIZE", ">FILES", ">VERSIONS", "OWNER"], rows.iter().map(cells));
    if depth == 0 { table } else { with_paths(&table, rows, top) }
}

/// Such as `1001 (alice)`. The name is this machine's.
fn owner_name(uid: u32) -> String {
    User::from_uid(uid.into()).ok().flatten().map_or(uid.to_string(), |user| format!("{uid} ({})", user.name))
}

fn report_skipped(skipped: &[api::SkippedDirectory], top: &[u8]) {
    for directory in skipped.iter().take(NAMED_MAX) {
        let path = shown(top, directory.raw_path.as_deref().unwrap_or(directory.path.as_bytes()));
        let why = if directory.reason == "unlistable" { "you may not list it" } else { "its path is too long" };
        eprintln!("not counted: {path}, because {why}");
    }
    if skipped.len() > NAMED_MAX {
        let further = counted((skipped.len() - NAMED_MAX) as u64, "further directory", "further directories");
        eprintln!("not counted: {further}; --json lists all");
    }
}
