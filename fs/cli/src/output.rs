//! Sizes, times and versions as all commands print them.

use crate::table::or_dash;
use holdfast_fs_daemon::Version;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use serde_json::Value;

/// The number and the commit of a process, a node or a session, whichever release has reported them.
pub fn version(release: Option<&str>, commit: Option<&str>) -> String {
    or_dash(release.map(Version::parse).map(|named| Version { commit: commit.or(named.commit), ..named }))
}

pub fn text(v: &Value) -> String {
    match v {
        Value::String(t) => t.clone(),
        Value::Null => "-".to_string(),
        other => other.to_string(),
    }
}

pub fn size(v: &Value) -> String {
    v.as_u64().map_or("-".to_string(), human)
}

/// How long ago a moment was, given in nanoseconds since 1970.
pub fn when(wall_ns: u64) -> String {
    ago(RealClock.wall_ns().saturating_sub(wall_ns) / 1_000_000_000)
}

pub fn ago(seconds: u64) -> String {
    span(seconds) + " ago"
}

pub fn span(seconds: u64) -> String {
    match seconds {
        0..120 => format!("{seconds} s"),
        120..7200 => format!("{} min", seconds / 60),
        7200..172_800 => format!("{} h", seconds / 3600),
        _ => format!("{} days", seconds / 86_400),
    }
}

pub fn human(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{bytes} B") } else { format!("{value:.1} {}", UNITS[unit]) }
}
