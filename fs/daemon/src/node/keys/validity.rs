//! A key's expiry and its disabled flag, as requests, files and messages state them.

use holdfast_objstore_proto::access::KeyValidity;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

const SECOND_NS: u64 = 1_000_000_000;

/// An expiry is stored in whole seconds, so that it survives a settings file.
pub fn whole_seconds(wall_ns: u64) -> u64 {
    wall_ns - wall_ns % SECOND_NS
}

pub fn checked(expires_ns: Option<u64>, is_disabled: bool) -> KeyValidity {
    KeyValidity { expires_ns: expires_ns.map(whole_seconds), is_disabled, link: None }
}

/// Such as `2027-06-30T18:00:00Z`.
pub fn time_text(wall_ns: u64) -> String {
    let time = OffsetDateTime::from_unix_timestamp((wall_ns / SECOND_NS) as i64).ok();
    time.and_then(|time| time.format(&Rfc3339).ok()).expect("64 bits of nanoseconds end in the year 2554")
}

/// Reads `2027-06-30`, `2027-06-30 18:00` or `2027-06-30T18:00:00+02:00`. Without an offset the time is in UTC.
///
/// The result is a whole second. A time before 1970 or after 2554 becomes the nearest that fits.
pub fn parse_time(text: &str) -> Option<u64> {
    let date = text.trim().replacen(' ', "T", 1);
    let time = ["", "Z", ":00Z", "T00:00:00Z"].iter().find_map(|rest| OffsetDateTime::parse(&format!("{date}{rest}"), &Rfc3339).ok())?;
    Some(whole_seconds(time.unix_timestamp().max(0).unsigned_abs().saturating_mul(SECOND_NS)))
}

/// The end of a sentence about a key. It is empty or starts with a comma.
pub fn in_words(validity: &KeyValidity) -> String {
    let expiry = validity.expires_ns.map(|ns| format!(", expires {}", time_text(ns))).unwrap_or_default();
    if validity.is_disabled { expiry + ", disabled" } else { expiry }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_read_as_people_and_minio_write_it_and_survives_its_text() {
        for text in ["2027-06-30", " 2027-06-30 00:00 ", "2027-06-30T02:00:00+02:00", "2027-06-30T00:00:00.999999999Z"] {
            assert_eq!(parse_time(text).map(time_text).as_deref(), Some("2027-06-30T00:00:00Z"), "{text}");
        }
        assert_eq!(["", "7d", "2027-02-30", "30.06.2027"].map(parse_time), [None; 4]);
        assert_eq!(parse_time("1960-01-01"), Some(0));

        let last = parse_time("9999-12-31").unwrap();
        assert_eq!((last, parse_time(&time_text(last))), (whole_seconds(u64::MAX), Some(last)));
    }
}
