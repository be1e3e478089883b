//! The figures of a job under load: the latency of its small requests, and the rate of the stream beside them.

use super::number;
use crate::results::{Column, Row};

/// The small requests are all reads or all writes, so a column has one latency.
pub fn p99_us(column: &Column) -> Option<f64> {
    column.latency_us.values().next().map(|latency| latency.p99)
}

pub fn time(us: f64) -> String {
    if us < 1e3 { format!("{} µs", number(us)) } else { format!("{} ms", number(us / 1e3)) }
}

fn p99(row: &Row, target: &str) -> String {
    format!("p99 {}", row.column(target).and_then(p99_us).map_or("–".into(), time))
}

/// What stands beside a target's median. A slow stream makes a low latency easy, so its rate is shown too.
pub fn remarks(row: &Row, target: &str) -> Vec<String> {
    match row.column(target).and_then(|column| column.stream_mib_per_second) {
        None => Vec::new(),
        Some(rate) => vec![p99(row, target), format!("at {} MiB/s", number(rate))],
    }
}

/// What follows the mount's median in a leading figure.
pub fn beside_disk(row: &Row) -> String {
    let own = p99(row, "mount");
    let Some(raw) = row.raw else { return format!("median, {own}; the disk has no figure") };
    let disk = format!("{}, {}", time(raw.median), p99(row, "raw"));
    if row.percent.is_some() {
        format!("median, {own}; the disk takes {disk}")
    } else {
        format!("median, {own}; not comparable with the disk")
    }
}
