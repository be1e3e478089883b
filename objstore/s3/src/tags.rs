//! Tag sets of objects and buckets: their limits and encodings.

use hyper::HeaderMap;
use s3s::dto::{Tag, TagSet};
use s3s::{S3Error, S3Result};
use std::collections::BTreeMap;

pub const OBJECT_TAGS_MAX: usize = 10;
pub const BUCKET_TAGS_MAX: usize = 50;
// S3 counts UTF-16 code units.
const KEY_UNITS_MAX: usize = 128;
const VALUE_UNITS_MAX: usize = 256;

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Tags(BTreeMap<String, String>);

fn invalid(why: String) -> S3Error {
    crate::error::custom("InvalidTag", 400, why)
}

impl Tags {
    pub fn new(pairs: impl Iterator<Item = (String, String)>, count_max: usize) -> S3Result<Self> {
        let fits = |text: &str, units_max| text.encode_utf16().count() <= units_max && !text.contains(char::is_control);
        let mut tags = BTreeMap::new();
        for (key, value) in pairs {
            if key.is_empty() || !fits(&key, KEY_UNITS_MAX) || !fits(&value, VALUE_UNITS_MAX) {
                return Err(invalid(format!(
                    "A tag's key has 1 to {KEY_UNITS_MAX} characters and its value up to {VALUE_UNITS_MAX}, without control characters."
                )));
            }
            if tags.contains_key(&key) {
                return Err(invalid(format!("The tag {key} is given twice.")));
            }
            if tags.len() == count_max {
                return Err(invalid(format!("At most {count_max} tags are allowed.")));
            }
            tags.insert(key, value);
        }
        Ok(Self(tags))
    }

    pub fn from_set(set: TagSet, count_max: usize) -> S3Result<Self> {
        Self::new(set.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())), count_max)
    }

    pub fn into_set(self) -> TagSet {
        self.0.into_iter().map(|(key, value)| Tag { key: Some(key), value: Some(value) }).collect()
    }

    /// The tags in `x-amz-tagging`.
    pub fn requested(headers: &HeaderMap) -> S3Result<Self> {
        headers.get("x-amz-tagging").map_or(Ok(Self::default()), |value| Self::parse_header(value.as_bytes()))
    }

    pub fn parse_header(value: &[u8]) -> S3Result<Self> {
        if str::from_utf8(&urlencoding::decode_binary(value)).is_err() {
            return Err(invalid("x-amz-tagging is not percent-encoded UTF-8.".into()));
        }
        Self::new(form_urlencoded::parse(value).into_owned(), OBJECT_TAGS_MAX)
    }

    pub fn header(&self) -> String {
        form_urlencoded::Serializer::new(String::new()).extend_pairs(&self.0).finish()
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(key, value)| (key.as_str(), value.as_str()))
    }

    pub fn count(&self) -> usize {
        self.0.len()
    }

    /// An empty set is not stored.
    pub fn stored(&self) -> Option<String> {
        (!self.0.is_empty()).then(|| serde_json::to_string(&self.0).expect("a map of strings is valid JSON"))
    }

    pub fn from_stored(value: Option<&str>) -> S3Result<Self> {
        value.map_or(Ok(Self::default()), |json| serde_json::from_str(json).map(Self).map_err(S3Error::internal_error))
    }
}
