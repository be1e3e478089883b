//! Prepares the headers of an authenticated request for s3s, whose parser is stricter than HTTP and S3.

use super::dates;
use crate::info::KEPT;
use hyper::HeaderMap;
use hyper::header::{AUTHORIZATION, IF_MODIFIED_SINCE, IF_RANGE, IF_UNMODIFIED_SINCE, RANGE};
use hyper::http::request::Parts;
use s3s::S3Request;
use s3s::dto::Range;
use s3s::header::{X_AMZ_COPY_SOURCE_IF_MODIFIED_SINCE, X_AMZ_COPY_SOURCE_IF_UNMODIFIED_SINCE};

/// How the names of the headers begin that count as absent if they are empty. Some clients send every option that they know.
/// Without a copy's source, an offset or a digest, a request would do something else, so those are not among them.
const OPTIONS: [&str; 13] = [
    "x-amz-acl",
    "x-amz-bucket-object-lock-",
    "x-amz-checksum-algorithm",
    "x-amz-checksum-type",
    "x-amz-copy-source-server-side-encryption",
    "x-amz-expected-bucket-owner",
    "x-amz-grant-",
    "x-amz-object-lock-",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-server-side-encryption",
    "x-amz-source-expected-bucket-owner",
    "x-amz-storage-class",
    "x-amz-website-redirect-location",
];

/// Headers that are stored with an object as they were sent. They bypass s3s, which refuses UTF-8 and `Expires: 0`.
#[derive(Clone)]
struct Verbatim(HeaderMap);

/// Call it after the signature was verified, and before a policy sees the headers.
pub fn drop_empty_options(headers: &mut HeaderMap) {
    let options = headers.keys().filter(|name| OPTIONS.iter().any(|start| name.as_str().starts_with(start)));
    let empty = Vec::from_iter(options.filter(|name| headers.get_all(*name).iter().all(|value| value.is_empty())).cloned());

    for name in empty {
        headers.remove(name);
    }
}

pub fn normalize(head: &mut Parts) {
    let headers = &mut head.headers;
    headers.remove(AUTHORIZATION);
    for name in
        [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE, IF_RANGE, X_AMZ_COPY_SOURCE_IF_MODIFIED_SINCE, X_AMZ_COPY_SOURCE_IF_UNMODIFIED_SINCE]
    {
        if let Some(value) = headers.get_mut(name)
            && let Some(date) = dates::preferred(value)
        {
            *value = date;
        }
    }

    if head.method.is_safe() {
        // RFC 9110 has a server ignore a range or a date that it cannot parse.
        if headers.get(RANGE).is_some_and(|value| !value.to_str().is_ok_and(is_range)) {
            headers.remove(RANGE);
        }
        for name in [IF_MODIFIED_SINCE, IF_UNMODIFIED_SINCE] {
            if headers.get(&name).is_some_and(|value| dates::parse(value).is_none()) {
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
