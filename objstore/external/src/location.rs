//! The store's address as users write it, and the keys below it.

use holdfast_objstore_client::external::{ObjectId, TAG_MAX};
use holdfast_objstore_proto::StripeId;
use std::fmt;
use std::str::FromStr;

/// S3 allows keys of 1,024 bytes.
const PREFIX_BYTES_MAX: usize = 900;

/// `s3://BUCKET/PREFIX`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Location {
    pub(crate) bucket: String,
    /// Empty, or ends with a slash.
    pub(crate) prefix: String,
}

impl FromStr for Location {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.trim().split_once("://").filter(|(scheme, _)| scheme.eq_ignore_ascii_case("s3"));
        let (_, rest) = parts.ok_or("write s3://BUCKET/PREFIX; the server's address goes in --store-endpoint")?;
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_allowed = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if !bucket.starts_with(|c: char| c.is_ascii_alphanumeric()) || !bucket.chars().all(is_allowed) {
            return Err("a bucket name has letters, digits, dots and hyphens; the server's address goes in --store-endpoint");
        }
        let segments = || prefix.split('/').filter(|segment| !segment.is_empty());
        if segments().any(|segment| matches!(segment, "." | "..") || segment != segment.trim() || segment.contains(char::is_control)) {
            return Err("a prefix cannot contain `.`, `..`, control characters or spaces next to a slash");
        }
        if prefix.len() > PREFIX_BYTES_MAX {
            return Err("the prefix is longer than 900 bytes");
        }
        Ok(Location { bucket: bucket.into(), prefix: segments().flat_map(|segment| [segment, "/"]).collect() })
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(format!("s3://{}/{}", self.bucket, self.prefix).trim_end_matches('/'))
    }
}

impl Location {
    pub(crate) fn marker(&self) -> String {
        format!("{}holdfast.json", self.prefix)
    }

    pub(crate) fn data(&self) -> String {
        format!("{}data/", self.prefix)
    }

    /// Sorts directly before the keys of the objects that start with stripe `id`.
    pub(crate) fn before(&self, id: StripeId) -> String {
        // The second slash keeps directories small on servers that store objects as files.
        format!("{}{:08x}{:08x}{:013x}/{:03x}", self.data(), id.incarnation, id.group, id.counter >> 12, id.counter & 0xfff)
    }

    pub(crate) fn key(&self, object: ObjectId) -> String {
        format!("{}-{:08x}.{}", self.before(object.first), object.tag, if object.shared { "pack" } else { "stripe" })
    }

    /// `None` for every key that [`Location::key`] cannot produce.
    pub(crate) fn parse_key(&self, key: &str) -> Option<ObjectId> {
        let (id, rest) = key.strip_prefix(&self.data())?.split_once('-')?;
        let (tag, kind) = rest.split_once('.')?;
        let first = StripeId::from_bytes(u128::from_str_radix(&id.replace('/', ""), 16).ok()?.to_be_bytes());
        let object = ObjectId { first, tag: u32::from_str_radix(tag, 16).ok()? & TAG_MAX, shared: kind == "pack" };
        (self.key(object) == key).then_some(object)
    }
}

/// Normalises the URL of a server. The scheme has no default, because it decides whether data is encrypted.
pub fn parse_endpoint(text: &str) -> Result<String, &'static str> {
    let (scheme, rest) = text.trim().split_once("://").unwrap_or_default();
    let (scheme, rest) = (scheme.to_ascii_lowercase(), rest.trim_end_matches('/'));
    let is_plain = rest.chars().all(|c| c.is_ascii_alphanumeric() || "._-:/[]".contains(c));
    match matches!(scheme.as_str(), "http" | "https") && is_plain && !rest.is_empty() && !rest.starts_with([':', '/']) {
        true => Ok(format!("{scheme}://{rest}")),
        false => Err("write http://HOST:PORT or https://HOST, without credentials"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_one_location_are_equal() {
        for text in ["s3://b/x/y", " S3://b//x/y/ "] {
            assert_eq!(text.parse::<Location>().unwrap().to_string(), "s3://b/x/y");
        }
        assert_eq!("s3://b/".parse::<Location>().unwrap().marker(), "holdfast.json");
        for text in ["b/x", "http://host/b", "s3://", "s3://host:9000/b", "s3://b/../x", "s3://../x"] {
            assert!(text.parse::<Location>().is_err(), "{text}");
        }
        assert_eq!(parse_endpoint("HTTP://[::1]:9000/").unwrap(), "http://[::1]:9000");
        assert!(["host:9000", "http://", "http://key:secret@host"].iter().all(|text| parse_endpoint(text).is_err()));
    }

    #[test]
    fn keys_sort_by_id_and_foreign_keys_are_not_objects() {
        let location: Location = "s3://b/p".parse().unwrap();
        let object = |counter| ObjectId { first: StripeId { incarnation: 1, group: 0, counter }, tag: 0xab, shared: true };
        let (key, before) = (location.key(object(4096)), location.before(object(4096).first));
        assert_eq!(key, "p/data/00000001000000000000000000001/000-000000ab.pack");
        assert!(location.key(object(4095)) < before && before < key);
        assert_eq!(location.parse_key(&key), Some(object(4096)));
        for foreign in [format!("{key}.bak"), key.replace("ab", "AB"), key.replace("p/", "p2/"), key.replace("data/", "data/0/")] {
            assert_eq!(location.parse_key(&foreign), None);
        }
    }
}
