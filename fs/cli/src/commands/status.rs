//! `holdfast status`: as a table for people, as JSON for programs. The JSON is made by the running process.

use crate::args::Status;
use crate::args::duration::counted;
use crate::output::{ago, human, size, span, text, version, when};
use crate::table::printable;
use holdfast_fs_daemon::api::Bucket;
use holdfast_fs_daemon::node::{Audience, Osd, RawSpace, Session, Status as Document, causes};
use holdfast_fs_daemon::{Severity, WorkerStatus, for_terminal};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::disks::{Drive, ErrorCounts};
use serde_json::Value;

pub async fn run(args: Status) -> anyhow::Result<()> {
    let status = args.data.connect().await?.status().await?;
    if args.json {
        println!("{}", serde_json::to_string_pretty(&status)?);
    } else {
        print!("{}", for_terminal(&table(&status, args.all)?));
    }
    Ok(())
}

/// The same facts for a reader. Without `all`, only what an operator needs first. Absent fields show as a dash.
fn table(json: &Value, all: bool) -> anyhow::Result<String> {
    let status: Document = serde_json::from_value(json.clone())?;
    let s = &status.more;
    let is_remote_mount = s["connected"].is_boolean();
    // A remote mount may not know the health.
    let mut lines = vec![("health", text(&json["health"]))];
    lines.extend(cause_lines(&status, all));
    lines.extend(dropped_writes(s).chain(archives(s)).chain(awaiting_space(s)).map(|warning| ("warning", warning)));
    lines.extend(unsafe_exports(s).map(|warning| ("warning", warning)));
    lines.extend(if is_remote_mount { mount_lines(&status) } else { cluster_lines(&status) });
    lines.extend(sync_lines(s).map(|line| ("sync", line)));
    lines.extend(class_line(&s["classes"]).map(|line| ("classes", line)));
    lines.push(("release", version(s["release"].as_str(), s["commit"].as_str())));
    lines.extend(restarts(&s["supervisor"]).map(|line| ("restarts", line)));
    lines.extend(format_line(s, all).map(|line| ("format", line)));
    if all || is_remote_mount {
        lines.push(("cluster", text(&s["cluster"])));
    }
    if all && !is_remote_mount {
        lines.extend(detail_lines(&status));
    }
    let mut out: String = lines.into_iter().map(|(label, value)| format!("{label:<10} {value}\n")).collect();
    if is_remote_mount {
        return Ok(out);
    }
    out += &node_table(&status);
    if s["store"].is_null() {
        out += &format!("\n{}", osd_table(&status.osds, all));
    }
    out += &format!("\n{}", bucket_table(Bucket::all_in(s), all));
    if !status.replicas.is_empty() {
        out += &format!("\n{}", super::replica::table(&status.replicas));
    }
    if !status.webhooks.is_empty() {
        out += &format!("\n{}", super::webhook::table(&status.webhooks));
    }
    if !status.jobs.is_empty() {
        out += &format!("\n{}", super::fs::jobs::table(&status.jobs));
    }
    out += &worker_table(&status.workers, all);
    if all {
        out += &format!("\n{:<14} {:<20} {:>11}  {:<17} ADDRESS\n", "SESSION", "CLIENT", "DELEGATIONS", "RELEASE");
        for Session { id, client, grants, address, release, .. } in &status.sessions {
            let (release, address) = (version(release.release.as_deref(), release.commit.as_deref()), address.as_deref().unwrap_or("-"));
            out += &format!("{id:<14} {client:<20} {grants:>11}  {release:<17} {address}\n");
        }
    }
    Ok(out)
}

fn class_line(classes: &Value) -> Option<String> {
    let describe = |of: &Value| format!("{} {} stored, {} free", text(&of["class"]), size(&of["live"]), size(&of["free"]));
    Some(Vec::from_iter(classes.as_array()?.iter().map(describe)).join("; "))
}

/// Without `all`, many buckets would push the health off the screen.
fn bucket_table(mut buckets: Vec<Bucket>, all: bool) -> String {
    const SHOWN_MAX: usize = 20;
    if all || buckets.len() <= SHOWN_MAX {
        return super::fs::table(buckets);
    }
    let hidden = counted((buckets.len() - SHOWN_MAX) as u64, "smaller bucket");
    buckets.sort_by_key(|bucket| std::cmp::Reverse(bucket.bytes));
    buckets.truncate(SHOWN_MAX);
    super::fs::table(buckets) + &format!("and {hidden}; `holdfast bucket list` shows all\n")
}

/// Labels and their texts.
type Lines = Vec<(&'static str, String)>;

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// A line for each cause. Without `all`, the details below it are only counted.
fn cause_lines(status: &Document, all: bool) -> Lines {
    let mut lines = Lines::new();
    for cause in causes(&status.verdict.conditions, status, Audience::Operator) {
        let label = match cause.severity {
            Severity::Warning => "warning",
            Severity::Note => "note",
            Severity::Ok | Severity::Degraded | Severity::Failed => "",
        };
        lines.push((label, cause.text));
        if all {
            lines.extend(cause.details.iter().map(|detail| ("", format!("  - {detail}"))));
        } else if !cause.details.is_empty() {
            lines.push(("", format!("  ({} with --all)", counted(cause.details.len() as u64, "detail"))));
        }
    }
    lines
}

/// `None` while compression is off and saves nothing.
fn compression_line(method: &Value, RawSpace { live, saved, .. }: &RawSpace) -> Option<String> {
    let method = method.as_str().filter(|method| *method != "off" || *saved > 0)?;
    let percent = (saved * 100).checked_div(live + saved).unwrap_or(0);
    Some(format!("{method}; saves {} on the disks ({percent} %)", human(*saved)))
}

fn space_lines(Document { space, more: s, .. }: &Document) -> Lines {
    let code = s["code"].as_str().filter(|_| s["store"].is_null()).map_or(String::new(), |code| format!(" in the code {code}"));
    let [used, total, free] = [space.usable_used, space.usable_total, space.usable_free].map(human);
    // A remote mount may not know the space.
    let mut lines = Vec::from_iter(
        (space.usable_total > 0 || !code.is_empty()).then(|| ("space", format!("{used} used of {total}, {free} free for data{code}"))),
    );
    // On small or unequal disks, the size alone would promise too much.
    let unusable = space.usable_total.saturating_sub(space.usable_used + space.usable_free);
    if unusable > space.usable_total / 10 {
        lines.push(("", format!("the other {} are reserves, or free on too few OSDs", human(unusable))));
    }
    if space.unreachable_osds > 0 {
        lines.push(("", format!("this includes the last known space of {} unreachable OSDs", space.unreachable_osds)));
    }
    lines.extend(compression_line(&s["compression"], &space.raw).map(|line| ("compress", line)));
    lines.extend(store_line(&s["store"]).map(|store| ("store", store)));
    lines.extend(serde_json::from_value(s["cache"].clone()).ok().map(|cache| ("cache", super::cache::summary(&cache))));
    lines
}

fn mount_lines(status @ Document { more: s, .. }: &Document) -> Lines {
    let leader = match (s["leader_host"].as_str(), s["connected"] == true) {
        (Some(host), _) => format!("{host} ({})", text(&s["leader_address"])),
        (None, true) => "reachable".into(),
        (None, false) => "not reachable".into(),
    };
    let mut lines = vec![("bucket", text(&s["bucket"])), ("leader", leader)];
    lines.extend(space_lines(status));
    lines.push(("unsynced", size(&s["unsynced_bytes"])));
    if let Some(id) = s["token"]["id"].as_u64() {
        let name =
            s["token"]["name"].as_str().filter(|name| !name.is_empty()).map_or(String::new(), |name| format!(" ({})", printable(name)));
        let expiry = s["token"]["expires_ns"].as_u64().map_or("does not expire".into(), |end| {
            format!("expires in {}, which ends this mount", span(end.saturating_sub(RealClock.wall_ns()) / 1_000_000_000))
        });
        lines.push(("token", format!("{id}{name} {expiry}")));
    }
    lines
}

fn cluster_lines(status @ Document { more: s, .. }: &Document) -> Lines {
    let (mut lines, has_hosts) = (Lines::new(), !status.nodes.is_empty());
    // An external backend has its own redundancy.
    let data = status.tolerance.filter(|_| s["store"].is_null()).map(|of| ("data", of.data, status.zone_tolerance.map(|of| of.data)));
    let metadata = status
        .tolerance
        .filter(|_| has_hosts || status.etcd.is_none())
        .map(|of| ("metadata", of.metadata, status.zone_tolerance.map(|of| of.metadata)));
    for (kind, survives, zones) in data.into_iter().chain(metadata) {
        let zones = zones.map_or(String::new(), |zones| format!("{zones} of the zones, or "));
        let hosts = if has_hosts { format!("{} of the hosts, or ", survives.hosts) } else { String::new() };
        lines.push((kind, format!("failures tolerated: {zones}{hosts}{} of the disks", survives.disks)));
    }
    if status.nodes.iter().any(|node| Some(node.entry.id) == status.node && node.entry.voter) {
        lines.push(("", format!("this node's copy is in {}", status.metadata.path.display())));
    }
    lines.extend(status.host_rebuild.as_ref().map(|rebuild| ("rebuild", rebuild.to_string())));
    lines.extend(space_lines(status));
    if let Some(etcd) = &status.etcd {
        let (address, state) = (text(&etcd["address"]), if etcd["outage"].is_null() { "up" } else { "unavailable" });
        lines.push(("etcd", format!("{address} is {state}, {} log records of {}", etcd["log_records"], size(&etcd["log_bytes"]))));
    }
    if let copies @ [_, _, ..] = &status.metadata.log[..] {
        let lag = copies.iter().map(|copy| copy.lag_records).max().unwrap_or(0);
        let whole = copies.iter().filter(|copy| copy.role == "copy").count();
        lines.push(("log", format!("{whole} copies on {} devices, {lag} records behind", copies.len())));
    }
    for (number, disk) in status.encryption.iter().enumerate() {
        let host = disk.host.as_ref().map_or(String::new(), |host| format!("{host}:"));
        let state = disk.mechanism.as_ref().map_or("only declared".into(), |mechanism| format!("verified ({mechanism})"));
        let buffered = if disk.buffered { ", buffered" } else { "" };
        let backups = if disk.backups { "; its backups need the disk key" } else { "" };
        lines.push((if number == 0 { "encryption" } else { "" }, format!("{host}{} is {state}{buffered}{backups}", disk.path)));
    }
    lines.extend([("repair", repair_line(status)), ("scrub", scrub_line(status) + &unverified(status))]);
    lines.extend(status.repack.as_ref().and_then(super::repack::progress).map(|line| ("repack", line)));
    if let Some(state) = s["rebalance"]["state"].as_str().filter(|state| *state != "idle") {
        let bytes = |field: &str| size(&s["rebalance"][field]);
        lines.push(("rebalance", format!("{state}, {} moved, {} to go", bytes("moved_bytes"), bytes("remaining_bytes"))));
    }
    if let Some(snapshots) = status.snapshots.filter(|snapshots| snapshots.count > 0) {
        lines.push(("snapshots", format!("{}, holding {}", snapshots.count, human(snapshots.held_bytes))));
    }
    if let Some(versions) = &status.versions {
        let mut line = format!("{} old, with {}", versions.old_versions, human(versions.old_bytes));
        if versions.unfinished_files + versions.walks > 0 {
            let age = crate::output::span(versions.backlog_seconds);
            line += &format!("; unfinished files: {}, walks: {}, the oldest for {age}", versions.unfinished_files, versions.walks);
        }
        lines.push(("versions", line));
    }
    if let Some(backups) = status.backups.filter(|backups| backups.count > 0) {
        let newest = backups.newest_ns.map_or("none is complete".into(), |ns| format!("the newest from {}", when(ns.unsigned_abs())));
        lines.push(("backups", format!("metadata only, no file data: {}, holding {}; {newest}", backups.count, human(backups.held_bytes))));
    }
    lines.extend(s["address"].as_str().map(|url| ("s3", url.into())));
    lines.extend(s["mounts"][0].is_string().then(|| ("mounts", Vec::from_iter(items(&s["mounts"]).map(text)).join(" "))));
    let mounts = status.sessions.iter().filter(|session| session.client == "mount").count();
    let lingering = match status.sessions.iter().filter(|session| session.lingering).count() {
        0 => String::new(),
        count => format!(", {count} silent and lingering; see `holdfast client list`"),
    };
    lines.extend((has_hosts && mounts > 0).then(|| ("clients", format!("{} in the cluster{lingering}", counted(mounts as u64, "mount")))));
    lines
}

fn detail_lines(Document { space, metadata, more: s, .. }: &Document) -> Lines {
    let ([live, allocated, total], packs, debt) =
        ([space.raw.live, space.raw.allocated.unwrap_or(0), space.raw.total].map(human), &metadata.packs, &s["debt"]);
    let mut lines =
        vec![("code", format!("{} (kernel {})", text(&s["code"]), text(&s["codec_kernel"]))), ("io engine", text(&s["io_engine"]))];
    if s["store"].is_null() {
        lines.push(("raw", format!("{live} live with parity, {allocated} allocated of {total}")));
    }
    let (staged, dead, small) = (human(packs.staged_bytes), human(packs.dead_bytes), packs.small_stripes);
    let (worn, cleaning, deleting) = (size(&debt["worn_bytes"]), size(&debt["cleaning_bytes"]), text(&debt["deleting"]));
    lines.extend([
        ("backlog", format!("{staged} of small writes to pack, {dead} dead in packs, {small} small stripes to merge")),
        ("", format!("{worn} dead in partly overwritten stripes, {cleaning} for segment cleaning to move")),
        ("", format!("{deleting} stripes and files to delete, {} chunks in the compaction backlog", text(&debt["compaction_chunks"]))),
    ]);
    lines
}

/// `None` without a supervisor.
fn restarts(supervisor: &Value) -> Option<String> {
    let latest = supervisor["last_failure"].as_str().map_or(String::new(), |why| format!("; latest failure: {}", printable(why)));
    Some(format!("{} planned, {} after a crash{latest}", supervisor["restarts"].as_u64()?, supervisor["crashes"].as_u64()?))
}

fn dropped_writes(status: &Value) -> impl Iterator<Item = String> {
    items(&status["dropped_writes"]).map(|entry| {
        let (mount, errors) = (text(&entry["mount"]), &entry["errors"]);
        let unreadable = entry["unreadable_files"].as_u64().filter(|files| *files > 0);
        let advice = unreadable.map(|files| format!("; files that refuse reads until `sync FILE` has reported their loss: {files}"));
        format!(
            "{mount} dropped writes that were not synced (write errors: {errors}); the log lists the inodes{}{}",
            advice.unwrap_or_default(),
            lost_paths(entry).unwrap_or_default()
        )
    })
}

fn lost_paths(entry: &Value) -> Option<String> {
    Some(format!("; its last eviction lost changes of {}", some_paths(&entry["lost_paths"], &entry["lost_count"])?))
}

fn archives(status: &Value) -> impl Iterator<Item = String> {
    items(&status["archives"]).map(|entry| {
        let paths = some_paths(&entry["paths"], &entry["count"]).unwrap_or_default();
        match (entry["archive"].as_str().map(printable), entry["error"].as_str()) {
            (None, _) => format!("closed files are only in this mount's memory, because their archive cannot be saved: {paths}"),
            (Some(archive), Some(error)) => format!("{archive} may have closed files, but cannot be read: {}", printable(error)),
            (Some(archive), None) if entry["may_return"] == true => {
                format!("closed files wait in {archive} for a mount with their bucket, subdirectory and token: {paths}")
            }
            (Some(archive), None) => format!("closed files could not return, and are in {archive}; unpack and remove it: {paths}"),
        }
    })
}

fn some_paths(paths: &Value, count: &Value) -> Option<String> {
    const SHOWN_MAX: usize = 10;
    let count = count.as_u64().filter(|count| *count > 0)?;
    let paths = Vec::from_iter(items(paths).take(SHOWN_MAX).filter_map(Value::as_str).map(printable));

    let further = count.saturating_sub(paths.len() as u64);
    let rest = if further > 0 { format!(" and {further} more") } else { String::new() };
    Some(format!("{}{rest}", paths.join(", ")))
}

fn awaiting_space(status: &Value) -> impl Iterator<Item = String> {
    items(&status["awaiting_space"])
        .map(|entry| format!("{} keeps {} of accepted writes until there is space for them", text(&entry["mount"]), size(&entry["bytes"])))
}

fn unsafe_exports(status: &Value) -> impl Iterator<Item = String> {
    let advice = "whose clients would not learn of lost writes; mount it with `--on-loss stop`";
    items(&status["unsafe_exports"]).map(move |mount| format!("{} is exported by the kernel's NFS server, {advice}", text(mount)))
}

/// One line if all mounts agree.
fn sync_lines(status: &Value) -> impl Iterator<Item = String> {
    let mounts = &status["mount_syncs"];
    let agree = items(mounts).all(|mount| mount["text"] == mounts[0]["text"]);
    let line =
        move |mount: &Value| if agree { text(&mount["text"]) } else { format!("{}: {}", text(&mount["mount"]), text(&mount["text"])) };
    items(mounts).take(if agree { 1 } else { usize::MAX }).map(line)
}

fn store_line(store: &Value) -> Option<String> {
    let why = store["why"].as_str().map_or(String::new(), |why| format!(" ({why})"));
    Some(format!("{} is {}{why}, {} to upload", store["url"].as_str()?, text(&store["state"]), size(&store["buffered_bytes"])))
}

/// Without `all`, only the workers that have stopped, fail or lag.
fn worker_table(workers: &[WorkerStatus], all: bool) -> String {
    let row = |worker: &WorkerStatus| {
        let state = if worker.failing {
            "failing"
        } else if worker.lagging {
            "lagging"
        } else {
            &worker.state
        };
        let amount = |count: u64| if worker.unit == "bytes" { human(count) } else { format!("{count} {}", worker.unit) };
        let age = worker.last_error_age_s.map_or(String::new(), |seconds| format!("{}: ", ago(seconds)));
        let (pending, error) = (worker.pending.map_or("-".into(), amount), worker.last_error.as_deref().unwrap_or("-"));
        vec![worker.name.clone(), state.into(), amount(worker.done), pending, age + error]
    };
    let shown = workers.iter().filter(|worker| all || worker.failing || worker.lagging || worker.state == "stopped");
    section(&["WORKER", "STATE", ">DONE", ">PENDING", "LAST ERROR"], shown.map(row).collect())
}

pub fn node_table(status: &Document) -> String {
    let has_zones = status.nodes.iter().any(|node| node.zone.is_some());
    let rows = status.nodes.iter().map(|node| {
        let zone = has_zones.then(|| crate::table::or_dash(node.zone.clone()));
        let (release, node) = (version(node.release.release.as_deref(), node.release.commit.as_deref()), node.entry.clone());
        let has_stopped = status.verdict.conditions.iter().any(|found| found.is_stopped_replica_of(&node.id.to_string()));
        let vote = if node.voter && has_stopped {
            "stopped"
        } else if node.leader {
            "leader"
        } else if node.voter {
            "voter"
        } else {
            "-"
        };
        [node.id.0.to_string(), node.host, node.address, node.state, vote.into(), node.roles.join(","), release]
            .into_iter()
            .chain(zone)
            .collect()
    });
    let head = ["NODE", "HOST", "ADDRESS", "STATE", "VOTE", "ROLES", "RELEASE"].into_iter().chain(has_zones.then_some("ZONE"));
    section(&Vec::from_iter(head), rows.collect())
}

/// A blank line and a table, or nothing without rows.
fn section(head: &[&str], rows: Vec<Vec<String>>) -> String {
    if rows.is_empty() { String::new() } else { format!("\n{}", crate::table::render(head, rows)) }
}

fn format_line(status: &Value, all: bool) -> Option<String> {
    let level = status["format_level"].as_u64()?;
    match status["newest_format_level"].as_u64().filter(|newest| *newest > level) {
        Some(newest) => Some(format!("level {level} (`holdfast admin upgrade` raises it to {newest})")),
        None => all.then(|| format!("level {level}")),
    }
}

/// A line for each OSD. Below it are the reason for its state, its drives and its errors.
/// Without `all`, only an OSD that needs attention shows its drives.
pub fn osd_table(osds: &[Osd], all: bool) -> String {
    let has_classes = osds.iter().any(|osd| osd.device_class.as_ref().is_some_and(|class| class != "ssd"));
    let class_cell = |text: &str| if has_classes { format!("{text:<7}") } else { String::new() };
    let has_savings = osds.iter().any(|osd| osd.space.saved > 0);
    let saved_cell = |text: &str| if has_savings { format!(" {text:>10}") } else { String::new() };
    let mut out =
        format!("{:<8} {:<10} {:>10} {:>10}{}  {}PATH\n", "OSD", "STATE", "USED", "FREE", saved_cell("SAVED"), class_cell("CLASS"));
    for osd @ Osd { id, space, free, host, path, why, device_class, drives, errors, .. } in osds {
        let state = osd.shown_state();
        let class = class_cell(device_class.as_deref().unwrap_or("-"));
        let (used, free) = (human(space.allocated.unwrap_or(space.used)), human(*free));
        let saved = saved_cell(&human(space.saved));
        out += &format!(
            "{id:<8} {state:<10} {used:>10} {free:>10}{saved}  {class}{}{path}\n",
            host.as_ref().map_or(String::new(), |host| format!("{host}:"))
        );
        out.extend(why.iter().map(|why| format!("         {why}\n")));
        let errors = errors.filter(|errors| *errors != ErrorCounts::default());
        for Drive { name, model, serial } in drives.iter().filter(|_| all || state != "up" || errors.is_some()) {
            let model = model.as_ref().map_or(String::new(), |model| format!(", model {model}"));
            let serial = serial.as_ref().map_or(String::new(), |serial| format!(", serial {serial}"));
            out += &format!("         drive: {name}{model}{serial}\n");
        }
        if let Some(ErrorCounts { read, write, checksum }) = errors {
            out += &format!("         errors: {read} read, {write} write, {checksum} checksum\n");
        }
    }
    out
}

/// How far repair is: what waits, how fast it goes, and until when.
pub fn repair_line(Document { repair: r, .. }: &Document) -> String {
    let parts = [
        (r.state == "walking", format!(", {} of about {} stripes checked", r.walked, r.walk_total)),
        (r.queued > 0, format!(", {} stripes ({}) to go, {}/s", r.queued, human(r.queued_bytes), human(r.rate_bytes_s))),
        (r.eta_s.is_some(), format!(", ends in about {}", crate::output::span(r.eta_s.unwrap_or(0)))),
        (r.narrow > 0, format!(", {} stripes are in a narrower code until there is free space", r.narrow)),
        (r.waiting > 0, format!(", {} wait for an OSD", r.waiting)),
        (r.lost > 0, format!(", {} cannot be repaired (see: holdfast admin unreadable)", r.lost)),
        (r.repaired_stripes > 0, format!("; repaired since startup: {} stripes ({})", r.repaired_stripes, human(r.repaired_bytes))),
    ];
    parts.into_iter().filter(|(applies, _)| *applies).fold(r.state.into(), |line: String, (_, part)| line + &part)
}

fn unverified(status: &Document) -> String {
    status.scrub.unverified_age_s.map(|age| format!("; oldest unverified data: {}", span(age))).unwrap_or_default()
}

/// The scrub that runs, or the last that ended.
pub fn scrub_line(Document { scrub, .. }: &Document) -> String {
    if let Some(now) = &scrub.state.running {
        let depth = text(&serde_json::json!(now.depth));
        return format!("{depth}: {} of about {} stripes, {} read, {} faults", now.stripes, scrub.total, human(now.bytes), now.faults);
    }
    let ended = [("deep", &scrub.state.deep), ("light", &scrub.state.light)].into_iter().filter_map(|(depth, last)| {
        last.as_ref().map(|last| format!("{depth} {} stripes, {} faults, ended {}", last.stripes, last.faults, when(last.ended_ns)))
    });
    ended.reduce(|deep, light| format!("{deep}; last {light}")).unwrap_or("none yet".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn local_and_remote_mounts_warn_of_dropped_writes() {
        for connected in [None, Some(true)] {
            let shown =
                table(&serde_json::json!({"connected": connected, "dropped_writes": [{"mount": "/m", "errors": 2}]}), false).unwrap();
            assert!(shown.contains("warning    /m dropped writes that were not synced (write errors: 2)"), "{shown}");
        }
    }

    #[test]
    fn only_workers_in_trouble_are_shown_without_all() {
        let workers: Vec<WorkerStatus> = serde_json::from_value(serde_json::json!([
            {"name": "reaper", "failing": true, "done": 7, "pending": 2, "unit": "stripes", "last_error": "no OSD", "last_error_age_s": 9},
            {"name": "restager", "state": "running", "done": 3u64 << 29, "unit": "bytes"},
        ]))
        .unwrap();
        let rows =
            |all| Vec::from_iter(worker_table(&workers, all).lines().skip(2).map(|row| Vec::from_iter(row.split_whitespace()).join(" ")));
        assert_eq!(rows(true), ["reaper failing 7 stripes 2 stripes 9 s ago: no OSD", "restager running 1.5 GiB - -"]);
        assert_eq!(rows(false), rows(true)[..1]);
    }

    #[test]
    fn a_table_shows_new_disks_stopped_voters_and_all_mounts() {
        let node =
            |id| serde_json::json!({"id": id, "host": "h", "address": "", "roles": [], "voter": true, "leader": false, "state": "up"});
        let session = |client| serde_json::json!({"id": "", "client": client, "epoch": 1, "caching": true, "grants": 0, "open": 0, "lingering": false});
        let status = serde_json::json!({
            "nodes": [node(1), node(12)],
            "sessions": [session("mount"), session("s3"), session("mount")],
            "osds": [{"id": "osd.1", "state": "damaged", "remedy": "await_rebuild"}, {"id": "osd.2", "state": "damaged", "why": "rot"}],
            "conditions": [{"code": "ReplicaStopped", "severity": "degraded", "text": "stopped", "about": {"subject": "node.12"}}],
        });
        let shown = table(&status, false).unwrap();
        for (start, word) in [("1 ", "voter"), ("12 ", "stopped"), ("osd.1", "rebuilding"), ("osd.2", "damaged"), ("clients", "2 mounts")] {
            assert!(shown.lines().any(|line| line.starts_with(start) && line.contains(word)), "{word}: {shown}");
        }
    }

    #[test]
    fn a_table_names_each_osd_and_its_trouble() {
        let s = serde_json::json!({"health": "degraded", "osds": [{"id": "osd.1", "state": "lost", "path": "/d/osd.1", "why": "folder is empty"}],
            "conditions": [{"code": "Other", "severity": "note", "text": "two share a device"}], "jobs": [{"kind": "clone", "bucket": "staging", "files": 3, "files_expected": 9}]});
        let t = table(&s, false).unwrap();
        assert!(t.contains("note       two share a device"), "{t}");
        assert!(t.contains("degraded") && t.contains("osd.1") && t.contains("folder is empty"), "{t}");
        assert!(t.lines().any(|row| row.starts_with("staging  clone") && row.contains("3 of about 9")), "{t}");
        assert_eq!(human(3 << 29), "1.5 GiB");
        assert_eq!([7, 7199, 7200, 200_000].map(ago), ["7 s ago", "119 min ago", "2 h ago", "2 days ago"]);
    }
}
