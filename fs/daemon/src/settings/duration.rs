//! Durations as people type them.
//!
//! `12M` and `30` have two readings each. [`Period`] keeps both, so that a command can ask before it lets data expire by the shorter one.

use std::time::Duration;

const MINUTE: u64 = 60;
const HOUR: u64 = 60 * MINUTE;
const DAY: u64 = 24 * HOUR;
const WEEK: u64 = 7 * DAY;
const MONTH: u64 = 30 * DAY;
const YEAR: u64 = 365 * DAY;
const DURATION_MAX: Duration = Duration::from_secs(10 * YEAR);

/// Accepts `90` (seconds), `1.5h`, `10 min`, `1h30m`, `2w`, `6mo`, `1y` and `daily`.
pub fn duration(text: &str) -> Result<Duration, String> {
    let invalid = || "write a duration such as 30s, 10m, 2h, 7d, 2w, 6mo or 1y, above zero and up to ten years".to_string();
    let text = text.trim().to_ascii_lowercase();

    let named =
        [("hourly", HOUR), ("daily", DAY), ("nightly", DAY), ("weekly", WEEK), ("monthly", MONTH), ("yearly", YEAR), ("annually", YEAR)];
    if let Some((_, seconds)) = named.into_iter().find(|(name, _)| *name == text) {
        return Ok(Duration::from_secs(seconds));
    }

    // `--every hour`
    let text = if text.len() > 2 && text.bytes().all(|byte| byte.is_ascii_alphabetic()) { format!("1{text}") } else { text };
    let (mut rest, mut seconds) = (text.as_str(), 0.0);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(rest.len()));
        let (unit, tail) = tail.split_at(tail.find(|c: char| c.is_ascii_digit()).unwrap_or(tail.len()));
        let scale = match unit.trim() {
            "" if number == text => 1.0,
            "ms" => 0.001,
            "s" | "sec" | "secs" | "second" | "seconds" => 1.0,
            "m" | "min" | "mins" | "minute" | "minutes" => MINUTE as f64,
            "h" | "hr" | "hrs" | "hour" | "hours" => HOUR as f64,
            "d" | "day" | "days" => DAY as f64,
            "w" | "wk" | "wks" | "week" | "weeks" => WEEK as f64,
            "mo" | "mos" | "mon" | "month" | "months" => MONTH as f64,
            "y" | "yr" | "yrs" | "year" | "years" => YEAR as f64,
            _ => return Err(invalid()),
        };
        seconds += number.parse::<f64>().map_err(|_| invalid())? * scale;
        rest = tail;
    }

    Duration::try_from_secs_f64(seconds).ok().filter(|d| d.as_millis() > 0 && *d <= DURATION_MAX).ok_or_else(invalid)
}

/// Such as `12 minutes` or `1 day 12 hours`. Months and years are given in days, which leaves no doubt about their length.
pub fn in_words(duration: Duration) -> String {
    let (mut left_ms, mut parts) = (duration.as_millis() as u64, Vec::new());
    for (unit_ms, name) in [(DAY * 1000, "day"), (HOUR * 1000, "hour"), (MINUTE * 1000, "minute"), (1000, "second"), (1, "millisecond")] {
        if left_ms >= unit_ms {
            parts.push(counted(left_ms / unit_ms, name));
        }
        left_ms %= unit_ms;
    }
    if parts.is_empty() { counted(0, "second") } else { parts.join(" ") }
}

/// Such as `1 day` or `2 days`.
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// One meaning of a typed text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Reading {
    pub duration: Duration,
    pub words: String,
    /// A text that has only this meaning.
    pub spelling: String,
}

impl Reading {
    fn spelled(spelling: String) -> Option<Self> {
        duration(&spelling).ok().map(|duration| Self { duration, words: in_words(duration), spelling })
    }
}

/// A retention, an expiry or the interval of a schedule.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Period {
    pub text: String,
    /// The reading that scripts get.
    pub usual: Reading,
    pub other: Option<Box<Reading>>,
}

pub fn period(text: &str) -> Result<Period, String> {
    let (text, usual) = (text.trim(), duration(text)?);
    // In `1h30M` and `5M30s` the neighbouring unit settles the question.
    let has_clock_unit = text.contains(['h', 'H', 's', 'S']);
    let is_lone_m =
        |at: usize| !text[..at].ends_with(char::is_alphabetic) && !text[at + 1..].starts_with(char::is_alphabetic) && !has_clock_unit;
    let (spelling, other) = if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        (format!("{text}s"), Reading::spelled(format!("{text}d")))
    } else if let Some(at) = text.find('M').filter(|at| is_lone_m(*at)) {
        let with = |unit| format!("{}{unit}{}", &text[..at], &text[at + 1..]).replace(' ', "");
        let months = Reading::spelled(with("mo")).map(|months| match text[..at].trim().parse() {
            Ok(count) if at + 1 == text.len() => Reading { words: counted(count, "month"), ..months },
            _ => months,
        });
        (with("min"), months)
    } else {
        (text.into(), None)
    };
    Ok(Period { text: text.into(), usual: Reading { duration: usual, words: in_words(usual), spelling }, other: other.map(Box::new) })
}

impl Period {
    pub fn zero() -> Self {
        let usual = Reading { duration: Duration::ZERO, words: in_words(Duration::ZERO), spelling: "0".into() };
        Self { text: "0".into(), usual, other: None }
    }

    /// As the retention of a schedule, where a bare number may count the `noun`s to keep. A retention below one interval is no reading.
    pub fn of_schedule(mut self, every: Duration, noun: &str) -> Self {
        if let Ok(count) = self.text.parse::<u32>() {
            self.other = every.checked_mul(count).filter(|kept| *kept <= DURATION_MAX).map(|duration| {
                let words = format!("{} ({})", counted(count.into(), noun), in_words(duration));
                let seconds = duration.as_secs();
                let unit = [(DAY, "d"), (HOUR, "h"), (MINUTE, "min")].into_iter().find(|(unit, _)| seconds.is_multiple_of(*unit));
                let (unit, name) = unit.unwrap_or((1, "s"));
                Box::new(Reading { duration, words, spelling: format!("{}{name}", seconds / unit) })
            });
        }
        match self.other.take().filter(|other| other.duration >= every && other.duration != self.usual.duration) {
            Some(other) if self.usual.duration < every => Self { usual: *other, ..self },
            other => Self { other, ..self },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readings(period: Period) -> (u64, Option<u64>) {
        for reading in [&period.usual].into_iter().chain(period.other.as_deref()) {
            let again = super::period(&reading.spelling).unwrap();
            assert_eq!((again.usual.duration, again.other), (reading.duration, None), "{period:?}");
        }
        (period.usual.duration.as_secs(), period.other.map(|other| other.duration.as_secs()))
    }

    #[test]
    fn durations_in_common_spellings() {
        for (text, ms) in [("90", 90_000), ("1.5H", 5_400_000), ("10 min", 600_000), ("1h 30m", 5_400_000), ("500ms", 500)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for (text, days) in [("1w", 7), ("2 Weeks", 14), ("1mo", 30), ("1y", 365), ("1y6mo", 545), ("Daily", 1), ("week", 7)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(days * DAY)), "{text}");
        }
        for text in ["", "0", "-1s", "1h30", "1,5h", "soon", "99999d", "1 2", "11y", "m"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn a_capital_m_and_a_bare_number_have_two_readings() {
        let of = |text| readings(period(text).unwrap());
        assert_eq!(of("12M"), (12 * MINUTE, Some(12 * MONTH)));
        assert_eq!(of("1Y6M"), (YEAR + 6 * MINUTE, Some(YEAR + 6 * MONTH)));
        assert_eq!(of(" 30"), (30, Some(30 * DAY)));
        for text in ["12m", "12MIN", "12Mo", "1H30M", "5M30S", "500MS", "Monthly", "86400", "600M"] {
            assert_eq!(of(text).1, None, "{text}");
        }
    }

    #[test]
    fn a_bare_retention_counts_the_intervals_of_a_schedule() {
        let of = |every, text| readings(period(text).unwrap().of_schedule(Duration::from_secs(every), "snapshot"));
        assert_eq!(of(HOUR, "24"), (DAY, None));
        assert_eq!(of(MINUTE, "120"), (120, Some(2 * HOUR)));
        assert_eq!(of(1, "5"), (5, None));
        assert_eq!(of(DAY, "12M"), (12 * MONTH, None));
        assert_eq!(of(HOUR, "1m"), (MINUTE, None));
    }

    #[test]
    fn words_name_every_unit() {
        assert_eq!(in_words(Duration::from_millis(1000 * (DAY + 2 * HOUR + 1) + 5)), "1 day 2 hours 1 second 5 milliseconds");
    }
}
