//! One update of `holdfast top`, as text.

use super::contended::Contended;
use super::{busiest, names};
use crate::commands::cache::hit_rate;
use crate::commands::sessions::{host, rate};
use crate::output::human;
use crate::table::{or_dash, printable, render};
use holdfast_fs_daemon::admin::activity::{Activity, Bytes, Layer};
use holdfast_fs_daemon::api;
use holdfast_objstore_base::latency::Counts;
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::path::Path;

/// More files than any screen shows.
const FILES_MAX: usize = 50;

type Rows = Vec<Vec<String>>;

pub struct Frame {
    summary: String,
    /// The busiest of each layer first, then the second busiest, and so on.
    operations: Vec<(Layer, Vec<String>)>,
    files: Rows,
    callers: Rows,
    buckets: Rows,
    clients: Rows,
    contended: Rows,
}

fn duration(us: u64) -> String {
    match us {
        0..1_000 => format!("{us} us"),
        1_000..1_000_000 => format!("{:.1} ms", us as f64 / 1e3),
        _ => format!("{:.1} s", us as f64 / 1e6),
    }
}

fn since(now: Bytes, before: Option<&Bytes>) -> Bytes {
    let before = before.copied().unwrap_or_default();
    Bytes { read: now.read.saturating_sub(before.read), written: now.written.saturating_sub(before.written) }
}

fn per_second(bytes: u64, seconds: f64) -> String {
    format!("{}/s", human((bytes as f64 / seconds) as u64))
}

impl Frame {
    pub fn new(place: &str, before: &Activity, now: &Activity, cluster: &api::ListClientsReply, contended: Rows) -> Frame {
        let seconds = now.at_ms.saturating_sub(before.at_ms).max(1) as f64 / 1000.0;
        let read = now.cache_read_bytes.saturating_sub(before.cache_read_bytes);
        let hits = (100 * now.cache_hit_bytes.saturating_sub(before.cache_hit_bytes)).checked_div(read);
        let hits = hits.map_or("-".into(), |percent| format!("{} %", percent.min(100)));
        let throughput = now.bytes.iter().map(|(layer, total)| {
            let moved = since(*total, before.bytes.get(layer));
            vec![layer.name().into(), per_second(moved.read, seconds), per_second(moved.written, seconds)]
        });
        let throughput = render(&["DATA", ">READ", ">WRITTEN"], throughput);
        let disk_cache = disk_cache(before, now, seconds).unwrap_or_default();
        Frame {
            summary: format!("holdfast top: {}, last {seconds:.1} s, cache hits {hits}\n{disk_cache}\n{throughput}", printable(place)),
            operations: operations(before, now, seconds),
            files: files(before, now, seconds),
            callers: cluster.callers.iter().map(busiest::row).collect(),
            buckets: cluster.buckets.iter().map(busiest::row).collect(),
            clients: client_rows(&cluster.clients),
            contended,
        }
    }

    /// With at most `operations` rows of operations, and `others` rows in each further table.
    pub fn render(&self, operations: usize, others: usize) -> String {
        self.render_without(0, operations, others)
    }

    /// Leaves out the table of buckets, and with `omitted` = 2 also that of callers.
    fn render_without(&self, omitted: usize, operations: usize, others: usize) -> String {
        let mut shown = Vec::from_iter(self.operations.iter().take(operations).cloned());
        shown.sort_by_key(|(layer, _)| *layer);
        let head = ["LAYER", "OPERATION", ">OPS/S", ">ERRORS", ">MEAN", ">P50 <=", ">P99 <="];
        let mut tables = vec![self.summary.clone(), render(&head, shown.into_iter().map(|(_, row)| row))];

        let file_head = [">READ", ">WRITTEN", "PROGRAM", "FILE"];
        let client_head = [">READ", ">WRITTEN", ">CALLS/S", "SESSION", "KIND", "HOST", "BUCKET"];
        let optional = [(&busiest::CALLER_HEAD[..], &self.callers), (&busiest::BUCKET_HEAD[..], &self.buckets)];
        let always = [(&file_head[..], &self.files), (&client_head[..], &self.clients), (&Contended::HEAD[..], &self.contended)];
        for (head, rows) in optional.into_iter().take(2 - omitted).chain(always) {
            tables.extend((!rows.is_empty()).then(|| render(head, rows.iter().take(others).cloned())));
        }
        tables.join("\n")
    }

    /// As many tables, and then as many rows, as fit on a screen of this height.
    pub fn fit(&self, height: usize) -> String {
        let layouts = (0..=2).flat_map(|omitted| (1..=height).rev().map(move |rows| (omitted, rows)));
        let mut frames = layouts.map(|(omitted, rows)| self.render_without(omitted, 2 * rows, rows));
        frames.find(|frame| frame.lines().count() <= height).unwrap_or_else(|| self.render_without(2, 1, 1))
    }
}

fn disk_cache(before: &Activity, now: &Activity, seconds: f64) -> Option<String> {
    let (before, now) = (before.disk_cache.as_ref()?, now.disk_cache.as_ref()?);
    let (hit, missed) = (now.hit_bytes.saturating_sub(before.hit_bytes), now.miss_bytes.saturating_sub(before.miss_bytes));
    let [hits, misses, evictions] =
        [hit, missed, now.evicted_bytes.saturating_sub(before.evicted_bytes)].map(|bytes| per_second(bytes, seconds));
    Some(format!("disk cache: {}, hits {hits} ({}), misses {misses}, evictions {evictions}\n", now.state.name(), hit_rate(hit, missed)))
}

fn operations(before: &Activity, now: &Activity, seconds: f64) -> Vec<(Layer, Vec<String>)> {
    let (mut ranked, none) = (Vec::new(), Counts::default());
    for (layer, all) in &now.operations {
        let earlier = |op: &String| before.operations.get(layer).and_then(|all| all.get(op)).unwrap_or(&none);
        let mut recent = Vec::from_iter(all.iter().map(|(op, total)| (op, total.since(earlier(op)))).filter(|(_, new)| new.count() > 0));
        recent.sort_by_key(|(_, new)| Reverse((new.errors, new.sum_ns)));
        ranked.extend(recent.into_iter().enumerate().map(|(rank, (op, new))| {
            let [p50, p99] = [50, 99].map(|percent| new.percentile_us(percent).map_or("> 60 s".into(), duration));
            let (per_second, mean) = (format!("{:.1}", new.count() as f64 / seconds), duration(new.sum_ns / new.count() / 1000));
            (rank, *layer, vec![layer.name().into(), op.clone(), per_second, new.errors.to_string(), mean, p50, p99])
        }));
    }
    ranked.sort_by_key(|(rank, layer, _)| (*rank, *layer));
    ranked.into_iter().map(|(_, layer, row)| (layer, row)).collect()
}

fn files(before: &Activity, now: &Activity, seconds: f64) -> Rows {
    let earlier = BTreeMap::from_iter(before.files.iter().map(|file| ((&file.mount, file.handle), file.bytes)));
    let mut moved: BTreeMap<(&Path, u64), Bytes> = BTreeMap::new();
    for file in &now.files {
        let (new, sum) = (since(file.bytes, earlier.get(&(&file.mount, file.handle))), moved.entry((&file.mount, file.inode)).or_default());
        *sum = Bytes { read: sum.read + new.read, written: sum.written + new.written };
    }
    let mut busiest = Vec::from_iter(moved.into_iter().filter(|(_, bytes)| bytes.read + bytes.written > 0));
    busiest.sort_by_key(|(_, bytes)| Reverse(bytes.read + bytes.written));
    busiest.truncate(FILES_MAX);
    let mut names = names::of_open_files(&busiest.iter().map(|(file, _)| *file).collect());
    let row = |((mount, inode), bytes): ((&Path, u64), Bytes)| {
        let (program, path) =
            names.remove(&(mount.into(), inode)).unwrap_or_else(|| ("-".into(), format!("{}: inode {inode}", mount.display())));
        vec![per_second(bytes.read, seconds), per_second(bytes.written, seconds), program, path]
    };
    busiest.into_iter().map(row).collect()
}

fn client_rows(clients: &[api::Client]) -> Rows {
    let mut clients = Vec::from_iter(clients);
    clients.sort_by_key(|c| Reverse((c.read_bytes_per_s().saturating_add(c.written_bytes_per_s()), c.calls_per_s)));
    let row = |c: &api::Client| {
        let (read, written, calls) = (rate(c.read_bytes_per_s), rate(c.written_bytes_per_s), c.calls_per_s.to_string());
        vec![read, written, calls, c.session.clone(), c.kind.clone(), host(&c.host, &c.address), or_dash(c.bucket.as_ref())]
    };
    clients.into_iter().map(row).collect()
}
