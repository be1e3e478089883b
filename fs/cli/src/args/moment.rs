//! Moments in the past as people type them.

use super::duration::duration;
use chrono::{DateTime, Datelike, Days, Local, Month, NaiveDate, NaiveDateTime, NaiveTime, TimeZone, Weekday};
use std::ffi::CStr;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Moment {
    /// The leader's clock resolves it, because that clock has dated the versions.
    Ago(Duration),
    /// Nanoseconds since 1970.
    At(i64),
}

/// Accepts `10m`, `2 hours ago`, `14:30`, `yesterday 9am`, `monday`, `2027-01-05 14:30`, both forms of ISO 8601, `@SECONDS`, and the
/// dates that `date` and browsers write in English. A time without a zone is local.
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

    let text = with_separators(text);
    let mut words = Vec::from_iter(text.split(' ').map(|word| word.trim_end_matches(',')).filter(|word| *word != "at"));
    let named_date = take_named_date(&mut words, now.date_naive())?;

    let is_zone = |word: &&str| word.len() > 2 && word.bytes().all(|byte| byte.is_ascii_alphabetic()) && !matches!(*word, "utc" | "gmt");
    let zone_name = words.iter().position(is_zone).map(|at| words.remove(at));
    let text = words.join(" ").replace("gmt", "utc").replace("utc+", "+").replace("utc-", "-");

    let numeric_date = || ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y"].iter().find_map(|form| NaiveDate::parse_and_remainder(&text, form).ok());
    let dated = named_date.map(|date| (date, &text[..])).or_else(numeric_date).filter(|(date, _)| date.year() >= 1970);
    let (date, rest) = dated.unwrap_or((now.date_naive(), &text[..]));

    let rest = rest.trim_start_matches(['t', ' ', '_']);
    let (clock, zone) = rest.split_at(rest.find(['+', '-', 'z', 'u']).unwrap_or(rest.len()));
    let time = if clock.is_empty() && dated.is_some() { NaiveTime::MIN } else { time_of_day(&clock.replace(' ', "").replace(',', "."))? };
    let local = NaiveDateTime::new(date, time);

    let readings = now.timezone().from_local_datetime(&local);
    match (zone, zone_name) {
        ("", None) => readings.earliest()?.timestamp_nanos_opt(),
        // An abbreviation such as CST stands for several zones, so only the local one counts.
        ("", Some(name)) => {
            let fits = |time: &DateTime<Zone>| local_zone_name(time.timestamp()).is_some_and(|local| local.eq_ignore_ascii_case(name));
            [readings.clone().earliest(), readings.latest()].into_iter().flatten().find(fits)?.timestamp_nanos_opt()
        }
        (_, Some(_)) => None,
        ("z" | "utc", None) => local.and_utc().timestamp_nanos_opt(),
        (offset, None) => DateTime::parse_from_str(&format!("{local} {offset}"), "%F %T%.f %#z").ok()?.timestamp_nanos_opt(),
    }
}

/// Rewrites `20270101t091730z` as `2027-01-01 09:17:30z`.
fn with_separators(text: &str) -> String {
    match NaiveDateTime::parse_and_remainder(text, "%Y%m%dt%H%M%S") {
        Ok((time, rest)) if text.find('t') == Some(8) => format!("{time}{rest}"),
        _ => text.into(),
    }
}

/// Removes the words that name a day. `None` if they name none that exists.
fn take_named_date(words: &mut Vec<&str>, today: NaiveDate) -> Option<Option<NaiveDate>> {
    fn take<T>(words: &mut Vec<&str>, read: impl Fn(&str) -> Option<T>) -> Option<T> {
        let (at, value) = words.iter().enumerate().find_map(|(at, word)| Some((at, read(word.trim_end_matches('.'))?)))?;
        words.remove(at);
        Some(value)
    }

    let is_last = take(words, |word| (word == "last").then_some(())).is_some();
    let weekday = take(words, |word| word.parse::<Weekday>().ok());

    if let Some(month) = take(words, |word| if word == "sept" { Some(Month::September) } else { word.parse::<Month>().ok() }) {
        let digits = |word: &str| word.bytes().all(|byte| byte.is_ascii_digit());
        let year = take(words, |word| word.parse::<i32>().ok().filter(|_| word.len() == 4 && digits(word)));
        let day = take(words, |word| {
            let word = ["st", "nd", "rd", "th"].iter().find_map(|ending| word.strip_suffix(ending)).unwrap_or(word);
            word.parse::<u32>().ok().filter(|_| digits(word))
        })?;
        let in_year = |year| NaiveDate::from_ymd_opt(year, month.number_from_month(), day);
        let date = match year {
            Some(year) => in_year(year),
            None => in_year(today.year()).filter(|date| *date <= today).or(in_year(today.year() - 1)),
        };
        return date.filter(|date| weekday.is_none_or(|weekday| date.weekday() == weekday)).map(Some);
    }

    let days_ago = match weekday {
        Some(weekday) if is_last && weekday == today.weekday() => Some(7),
        Some(weekday) => Some(today.weekday().days_since(weekday)),
        None if is_last => return None,
        None => take(words, |word| ["today", "yesterday"].iter().position(|name| *name == word)).map(|days| days as u32),
    };
    days_ago.map_or(Some(None), |days| today.checked_sub_days(Days::new(days.into())).map(Some))
}

/// Such as `CET`.
fn local_zone_name(seconds: i64) -> Option<String> {
    // SAFETY: zeroes are a valid `tm`. After a successful call, its zone is null or a string that lives as long as the process.
    unsafe {
        let mut parts: libc::tm = std::mem::zeroed();
        if libc::localtime_r(&seconds, &mut parts).is_null() || parts.tm_zone.is_null() {
            return None;
        }
        Some(CStr::from_ptr(parts.tm_zone).to_string_lossy().into())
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
        let written =
            ["Tue Jan  5 12:00:00 UTC 2027", "Tue 05 Jan 2027 12:00:00 PM UTC", "Tue, 05 Jan 2027 12:00:00 +0000", "20270105T120000Z"];
        let shown = ["Jan 5, 2027, 2:00\u{202F}PM", "5 Jan 2027, 14:00", "05.01.2027, 14:00", "tuesday 14:00", "last Tue at 2pm"];
        for text in written.into_iter().chain(shown) {
            assert_eq!(parse(text), Ok(Moment::At(1_799_150_400_000_000_000)), "{text}");
        }
        assert_eq!(parse("monday"), parse("2027-01-04"));
        assert_eq!(parse("last wednesday"), parse("Dec 30"));
        assert_eq!(parse("0:00"), parse("2027-01-06"));
        assert_eq!(parse("today"), parse("2027-01-06"));
    }

    #[test]
    fn an_unclear_or_future_moment_is_refused() {
        for text in ["", "10", "2027", "25:00", "2027-02-30", "05/01/27", "@-1", "@1e300", "ä", "z", "17:00", "2027-01-05 14:00 XYZ"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
