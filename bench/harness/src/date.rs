//! Now, as ISO 8601 in UTC.

use std::time::{SystemTime, UNIX_EPOCH};

/// For example `2026-03-01T12:00:59Z`.
pub fn now() -> String {
    holdfast_objstore_base::date::iso(SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos() as u64)
}
