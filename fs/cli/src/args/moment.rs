//! Moments in the past as people type them.

use super::duration::duration;
use chrono::{DateTime, Local, NaiveDate, NaiveDateTime, NaiveTime, TimeZone};
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The leader's clock resolves it, because that clock has dated the versions.
    Ago(Duration),
    /// Nanoseconds since 1970.
    At(i64),
}

/// Accepts `10m`, `2 hours ago`, `14:30`, `yesterday 9am`, `2027-01-05 14:30`, RFC 3339 and `@SECONDS`. A time without a zone is local.
pub fn moment(text: &str) -> Result<Moment, String> {
    moment_before(text, &Local::now())
}

fn moment_before<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Result<Moment, String> {
    let text = Vec::from_iter(text.split_whitespace()).join(" ").to_ascii_lowercase();
    let span = text.strip_suffix(" ago").or(text.strip_prefix('-')).unwrap_or(&text);
    match span {
        "now" => return Ok(Moment::Ago(Duration::ZERO)),
        "yesterday" => return duration("1d").map(Moment::Ago),
        // A bare number could be minutes, a year or a timestamp.
        _ if span.contains(char::is_alphabetic) && duration(span).is_ok() => return duration(span).map(Moment::Ago),
        _ => {}
    }
    let ns =
        absolute_ns(&text, now).ok_or("write a time such as 10m, \"2 hours ago\", 14:30, \"yesterday 9:00\" or \"2027-01-05 14:30\"")?;
    if Some(ns) > now.timestamp_nanos_opt() {
        return Err("this time is in the future".into());
    }
    Ok(Moment::At(ns))
}

fn absolute_ns<Zone: TimeZone>(text: &str, now: &DateTime<Zone>) -> Option<i64> {
    if let Some(seconds) = text.strip_prefix('@') {
        return Duration::try_from_secs_f64(seconds.parse().ok()?).ok()?.as_nanos().try_into().ok();
    }
    let today = now.date_naive();
    let (date, rest) = match text.split_once(' ').unwrap_or((text, "")) {
        ("today", rest) => (today, rest),
        ("yesterday", rest) => (today.pred_opt()?, rest),
        _ => ["%Y-%m-%d", "%Y/%m/%d"].iter().find_map(|form| NaiveDate::parse_and_remainder(text, form).ok()).unwrap_or((today, text)),
    };
    let rest = rest.trim_start_matches(['t', ' ', '_']).trim_start_matches("at ");
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'z', 'u']).unwrap_or(rest.len()));
    let time = if clock.is_empty() && rest != text { NaiveTime::MIN } else { time_of_day(&clock.replace(' ', "").replace(',', "."))? };
    let local = NaiveDateTime::new(date, time);
    match zone {
        "" => now.timezone().from_local_datetime(&local).earliest()?.timestamp_nanos_opt(),
        "z" | "utc" => local.and_utc().timestamp_nanos_opt(),
        offset => DateTime::parse_from_str(&format!("{local} {offset}"), "%F %T%.f %#z").ok()?.timestamp_nanos_opt(),
    }
}

fn time_of_day(text: &str) -> Option<NaiveTime> {
    let text = if text.contains(':') { text.into() } else { text.replace("am", ":00am").replace("pm", ":00pm") };
    ["%H:%M:%S%.f", "%H:%M", "%I:%M%p", "%I:%M:%S%p"].iter().find_map(|form| NaiveTime::parse_from_str(&text, form).ok())
}

/// Local time, rounded up to a second. As the value of `--at`, it selects the version that was created at `ns`.
pub fn shown(ns: i64) -> String {
    Local.timestamp_nanos(ns.saturating_add(999_999_999)).format("%F %T").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Moment, String> {
        moment_before(text, &DateTime::parse_from_rfc3339("2027-01-06T16:00:00+02:00").unwrap())
    }

    #[test]
    fn a_moment_has_many_spellings() {
        for text in ["10m", "-10m", " 10 minutes  ago", "10 MIN"] {
            assert_eq!(parse(text), Ok(Moment::Ago(Duration::from_secs(600))), "{text}");
        }
        let local = ["2027-01-05 14:00", "2027/1/5 2pm", "2027-01-05T14:00:00", "Yesterday 14:00", "yesterday at 2:00 PM", "@1799150400"];
        let zoned = ["2027-01-05T12:00:00Z", "2027-01-05 12:00 UTC", "2027-01-05 07:00:00,000-05:00", "2027-01-05 13:00 +01"];
        for text in local.into_iter().chain(zoned) {
            assert_eq!(parse(text), Ok(Moment::At(1_799_150_400_000_000_000)), "{text}");
        }
        assert_eq!(parse("0:00"), parse("2027-01-06"));
        assert_eq!(parse("today"), parse("2027-01-06"));
    }

    #[test]
    fn an_unclear_or_future_moment_is_refused() {
        for text in ["", "10", "2027", "25:00", "2027-02-30", "05/01/27", "@-1", "@1e300", "ä", "z", "17:00", "2027-01-05 14:00 CET"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
