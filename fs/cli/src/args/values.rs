//! Parses the values that several commands take: memory sizes, timeouts and addresses.

use super::duration;
use holdfast_objstore_base::units::parse_size;
use std::net::{Ipv4Addr, SocketAddr, ToSocketAddrs};

/// Below this the daemon could not hold one stripe in each direction.
const MEMORY_MIN: u64 = 64 << 20;

pub fn default_memory() -> &'static str {
    static DEFAULT: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    DEFAULT.get_or_init(|| match holdfast_fs_daemon::settings::cgroup::memory_budget() {
        Some(budget) if budget < 1 << 30 => format!("{}M", budget.max(MEMORY_MIN) >> 20),
        _ => "1G".into(),
    })
}

/// A node gets 128 MiB for each core beyond eight, within an eighth of the machine's memory. A mount does not, because a host can have many.
pub fn default_node_memory() -> &'static str {
    static DEFAULT: std::sync::OnceLock<String> = std::sync::OnceLock::new();
    DEFAULT.get_or_init(|| {
        let wanted = std::thread::available_parallelism().map_or(1, usize::from).min(32) as u64 * (128 << 20);
        // SAFETY: sysconf has no preconditions.
        let machine = unsafe { libc::sysconf(libc::_SC_PHYS_PAGES).max(0) as u64 * libc::sysconf(libc::_SC_PAGESIZE) as u64 };
        let bytes = wanted.min(machine / 8).min(holdfast_fs_daemon::settings::cgroup::memory_budget().unwrap_or(u64::MAX));
        if bytes > 1 << 30 { format!("{}M", bytes >> 20) } else { default_memory().into() }
    })
}

/// A duration for a flag whose unit people may take for minutes or hours.
pub fn duration_with_unit(text: &str) -> Result<std::time::Duration, String> {
    duration::duration(text).inspect(|_| warn_if_bare(text, "second", "s"))
}

/// Names the unit of a number that has none.
pub fn warn_if_bare(text: &str, unit: &str, suffix: &str) {
    let text = text.trim();
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        eprintln!("warning: {text} is read as {text} {unit}{}; write {text}{suffix}, or another unit", if text == "1" { "" } else { "s" });
    }
}

/// `None` is no limit.
pub type Limit = Option<std::time::Duration>;

pub fn outage_limit(text: &str) -> Result<Limit, String> {
    if means_never(text) { Ok(None) } else { outage_timeout(text).map(Some).map_err(|why| format!("{why}, or write never")) }
}

pub fn means_never(text: &str) -> bool {
    ["never", "none", "off", "infinite", "infinity", "unlimited"].iter().any(|word| text.trim().eq_ignore_ascii_case(word))
}

pub fn outage_timeout(text: &str) -> Result<std::time::Duration, String> {
    let timeout = duration::duration(text)?;
    (3..=86_400).contains(&timeout.as_secs()).then_some(timeout).ok_or_else(|| "choose from 3s to 24h".into())
}

/// A port on the loopback interface, an address, or the first address of a host name. It may be written as an HTTP URL.
pub fn address(text: &str) -> Result<SocketAddr, String> {
    let text = match text.trim().split_once("://") {
        None => text.trim(),
        Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => rest.trim_end_matches('/'),
        // A URL alone must not suggest that the port is encrypted.
        Some((scheme, _)) => return Err(format!("write ADDRESS:PORT without {scheme}://; --tls-cert makes the S3 gateway serve HTTPS")),
    };
    if let Ok(port) = text.strip_prefix(':').unwrap_or(text).parse::<u16>() {
        return Ok((Ipv4Addr::LOCALHOST, port).into());
    }
    let found = text.to_socket_addrs().map_err(|e| format!("{e}; write ADDRESS:PORT, for example 127.0.0.1:9000"))?.next();
    found.ok_or_else(|| format!("{text} has no address"))
}

pub fn memory(text: &str) -> Result<u64, String> {
    let bytes = parse_size(text)?;
    if bytes < MEMORY_MIN {
        return Err(format!("{text} is too small: give at least 64M"));
    }
    Ok(bytes)
}

pub fn database_cache(text: &str) -> Result<u64, String> {
    Some(parse_size(text)?).filter(|bytes| *bytes >= 4 << 20).ok_or_else(|| format!("{text} is too small: give at least 4M"))
}
