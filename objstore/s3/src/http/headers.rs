//! Prepares the headers of an authenticated request for s3s, whose parser is stricter than HTTP and S3.

use crate::info::KEPT;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE, RANGE};
use hyper::http::request::Parts;
use s3s::S3Request;
use s3s::dto::{Range, Timestamp, TimestampFormat};

/// Headers that are stored with an object as they were sent. They bypass s3s, which refuses UTF-8 and `Expires: 0`.
#[derive(Clone)]
struct Verbatim(HeaderMap);

pub fn normalize(head: &mut Parts) {
    let headers = &mut head.headers;
    headers.remove(AUTHORIZATION);
    if head.method.is_safe() {
        // RFC 9110 has a server ignore a range or a date that it cannot parse.
        if headers.get(RANGE).is_some_and(|value| !value.to_str().is_ok_and(is_range)) {
            headers.remove(RANGE);
        }
        for name in [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
            if headers.get(&name).is_some_and(|value| !value.to_str().is_ok_and(is_date)) {
                headers.remove(name);
            }
        }
        return;
    }
    let mut verbatim = HeaderMap::new();
    for name in KEPT {
        // A repeated header stays, so that s3s refuses it.
        if headers.get_all(name).iter().count() == 1
            && let Some(value) = headers.remove(name)
        {
            verbatim.insert(name, value);
        }
    }
    head.extensions.insert(Verbatim(verbatim));
}

/// Puts back the headers that [`normalize`] hid from s3s.
pub fn restore<T>(request: &mut S3Request<T>) {
    if let Some(Verbatim(headers)) = request.extensions.remove() {
        request.headers.extend(headers);
    }
}

fn is_range(text: &str) -> bool {
    // s3s takes a suffix without a length for a suffix of zero bytes.
    text != "bytes=-" && Range::parse(text).is_ok()
}

fn is_date(text: &str) -> bool {
    Timestamp::parse(TimestampFormat::HttpDate, text).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsatisfiable_range_is_still_a_range() {
        for bad in ["bytes", "bytes=", "bytes=x-", "bytes=5-2", "bytes=0-1,3-4", "lines=1-2", "bytes=-"] {
            assert!(!is_range(bad), "{bad}");
        }
        for good in ["bytes=0-1", "bytes=999999-", "bytes=-5"] {
            assert!(is_range(good), "{good}");
        }
    }
}
