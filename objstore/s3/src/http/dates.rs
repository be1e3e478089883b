//! Dates in request headers. s3s reads only the preferred form of RFC 9110, and clients send others too.

use hyper::header::HeaderValue;
use time::format_description::well_known::Rfc2822;
use time::{OffsetDateTime, UtcOffset};

const DATE_BYTES_MAX: usize = 64;

/// Reads the three forms of RFC 9110, and the dates of RFC 2822, whose day may have one digit. The result is in UTC.
pub fn parse(header: &HeaderValue) -> Option<OffsetDateTime> {
    let text = header.to_str().ok().filter(|text| text.len() <= DATE_BYTES_MAX)?.replace(" UTC", " GMT");

    let in_rfc_2822 = match Vec::from_iter(text.split_ascii_whitespace())[..] {
        // Sunday, 06-Nov-94 08:49:37 GMT
        [weekday, date, time, zone] if weekday.ends_with(',') => format!("{} {time} {zone}", date.replace('-', " ")),
        // Sun Nov  6 08:49:37 1994
        [_, month, day, time, year] if year.bytes().all(|byte| byte.is_ascii_digit()) => {
            format!("{day} {month} {year} {time} GMT")
        }
        _ => text.clone(),
    };
    OffsetDateTime::parse(&in_rfc_2822, &Rfc2822).ok()?.checked_to_offset(UtcOffset::UTC)
}

/// The same date in the form that s3s reads.
pub fn preferred(header: &HeaderValue) -> Option<HeaderValue> {
    crate::info::http_date(&parse(header)?.into()).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_date_gives_the_same_time() {
        let read = |text| preferred(&HeaderValue::from_static(text));

        for text in [
            "Sun, 07 Mar 2021 10:00:00 GMT",
            "Sun, 7 Mar 2021 10:00:00 GMT",
            "Sun, 07 Mar 2021 10:00:00 UTC",
            "Sun, 7 Mar 2021 11:00:00 +0100",
            "7 Mar 2021 10:00:00 GMT",
            "Sunday, 07-Mar-21 10:00:00 GMT",
            "Sun Mar  7 10:00:00 2021",
        ] {
            assert_eq!(read(text), Some(HeaderValue::from_static("Sun, 07 Mar 2021 10:00:00 GMT")), "{text}");
        }
        for text in ["", "0", "yesterday", "Sun, 32 Mar 2021 10:00:00 GMT", "Sun, 07 Mar 2021 10:00:00", "Fri, 31 Dec 9999 23:59:59 -0100"]
        {
            assert_eq!(read(text), None, "{text}");
        }
    }
}
