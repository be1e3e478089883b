//! Wall-clock times as ISO 8601 in UTC.

/// For example `2026-03-01T12:00:59Z`.
pub fn iso(wall_ns: u64) -> String {
    let seconds = wall_ns / 1_000_000_000;
    let (mut days, rest) = (seconds / 86_400, seconds % 86_400);
    let leap = |y: u64| y.is_multiple_of(4) && (!y.is_multiple_of(100) || y.is_multiple_of(400));
    let mut year = 1970;
    while days >= 365 + leap(year) as u64 {
        days -= 365 + leap(year) as u64;
        year += 1;
    }
    let lengths = [31, 28 + leap(year) as u64, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
    let mut month = 0;
    while days >= lengths[month] {
        days -= lengths[month];
        month += 1;
    }
    let (hour, minute, second) = (rest / 3600, rest / 60 % 60, rest % 60);
    format!("{year:04}-{:02}-{:02}T{hour:02}:{minute:02}:{second:02}Z", month + 1, days + 1)
}

/// For file names, such as `20260301T120059Z`.
pub fn compact(wall_ns: u64) -> String {
    iso(wall_ns).replace(['-', ':'], "")
}

#[cfg(test)]
mod tests {
    #[test]
    fn dates_are_the_calendars() {
        let iso = |seconds: u64| super::iso(seconds * 1_000_000_000);
        assert_eq!(iso(0), "1970-01-01T00:00:00Z");
        assert_eq!(iso(951_782_400), "2000-02-29T00:00:00Z");
        assert_eq!(iso(1_709_251_199), "2024-02-29T23:59:59Z");
        assert_eq!(iso(4_107_542_400), "2100-03-01T00:00:00Z");
        assert_eq!(super::compact(1_709_251_199_999_999_999), "20240229T235959Z");
    }
}
