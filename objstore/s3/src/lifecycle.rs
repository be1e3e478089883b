//! Checks a lifecycle configuration and translates it into the rules that the metadata leader runs.

use crate::info::timestamp;
use holdfast_objstore_proto::meta::{
    CurrentExpiry, DAY_NS, Filter, LIFECYCLE_BYTES_MAX, LIFECYCLE_RULES_MAX, Lifecycle, NEWER_KEPT_MAX, NoncurrentExpiry, Rule, TimeNs,
};
use s3s::dto::{
    BucketLifecycleConfiguration, LifecycleExpiration, LifecycleRule, NoncurrentVersionExpiration, Timestamp,
    TransitionDefaultMinimumObjectSize,
};
use s3s::xml::{Deserialize, Deserializer, Serialize, Serializer};
use s3s::{S3Error, S3Result, s3_error};
use std::collections::BTreeSet;
use time::OffsetDateTime;

const ID_CHARS_MAX: usize = 255;
const PREFIX_BYTES_MAX: usize = 1024;
/// Ends the stored document if the request had this value in `x-amz-transition-default-minimum-object-size`.
const VARIES_BY_CLASS: &[u8] = b"<!--varies_by_storage_class-->";

pub fn compile(
    mut configuration: BucketLifecycleConfiguration,
    minimum_size: Option<&TransitionDefaultMinimumObjectSize>,
) -> S3Result<Lifecycle> {
    if !(1..=LIFECYCLE_RULES_MAX).contains(&configuration.rules.len()) {
        return Err(s3_error!(MalformedXML, "A lifecycle configuration has 1 to {LIFECYCLE_RULES_MAX} rules."));
    }
    assign_ids(&mut configuration.rules)?;

    let mut rules = Vec::new();
    for given in &mut configuration.rules {
        let is_enabled = match given.status.as_str() {
            "Enabled" => true,
            "Disabled" => false,
            _ => return Err(s3_error!(MalformedXML, "The Status of a rule is Enabled or Disabled.")),
        };
        let rule = rule(given)?;
        if let (Some(CurrentExpiry::Date(date)), Some(expiration)) = (rule.current, &mut given.expiration) {
            // s3s writes a time with an offset as if it were in UTC.
            expiration.date = Some(timestamp(date));
        }
        rules.extend(is_enabled.then_some(rule));
    }

    let mut document = Vec::new();
    configuration.serialize(&mut Serializer::new(&mut document)).map_err(S3Error::internal_error)?;
    match minimum_size.map(TransitionDefaultMinimumObjectSize::as_str) {
        None | Some(TransitionDefaultMinimumObjectSize::ALL_STORAGE_CLASSES_128K) => {}
        Some(TransitionDefaultMinimumObjectSize::VARIES_BY_STORAGE_CLASS) => document.extend(VARIES_BY_CLASS),
        Some(_) => {
            return Err(s3_error!(InvalidRequest, "The default minimum size is all_storage_classes_128K or varies_by_storage_class."));
        }
    }

    if document.len() > LIFECYCLE_BYTES_MAX {
        return Err(s3_error!(MaxMessageLengthExceeded, "A lifecycle configuration has at most {LIFECYCLE_BYTES_MAX} bytes."));
    }
    Ok(Lifecycle { rules, document: document.into() })
}

/// For a stored document.
pub fn parse(document: &[u8]) -> S3Result<BucketLifecycleConfiguration> {
    BucketLifecycleConfiguration::deserialize(&mut Deserializer::new(document)).map_err(S3Error::internal_error)
}

/// Without transitions this setting has no effect, but Terraform waits until it reads its own value back.
pub fn minimum_size(document: &[u8]) -> TransitionDefaultMinimumObjectSize {
    TransitionDefaultMinimumObjectSize::from_static(if document.ends_with(VARIES_BY_CLASS) {
        TransitionDefaultMinimumObjectSize::VARIES_BY_STORAGE_CLASS
    } else {
        TransitionDefaultMinimumObjectSize::ALL_STORAGE_CLASSES_128K
    })
}

/// The rule that is the first to abort an unfinished upload.
pub struct AbortRule {
    id: String,
    days: u32,
}

impl AbortRule {
    pub fn find(document: &[u8], key: &str) -> S3Result<Option<AbortRule>> {
        if memchr::memmem::find(document, b"<AbortIncompleteMultipartUpload>").is_none() {
            return Ok(None);
        }
        let enabled = parse(document)?.rules.into_iter().filter(|given| given.status.as_str() == "Enabled");
        let matching = enabled.filter_map(|given| rule(&given).ok()).filter(|rule| key.as_bytes().starts_with(&rule.filter.prefix));
        Ok(matching.filter_map(|rule| Some(AbortRule { days: rule.upload_days?, id: rule.id })).min_by_key(|rule| rule.days))
    }

    /// The values of `x-amz-abort-date` and `x-amz-abort-rule-id`. The period ends at the next midnight UTC.
    pub fn headers(self, began: TimeNs) -> (Timestamp, String) {
        let end = began.saturating_add(DAY_NS.saturating_mul(self.days.into()));
        let fits_header = self.id.bytes().all(|byte| byte == b' ' || byte.is_ascii_graphic());
        let id = if fits_header { self.id } else { urlencoding::encode(&self.id).into() };
        (timestamp(end.saturating_add((DAY_NS - end.rem_euclid(DAY_NS)) % DAY_NS)), id)
    }
}

fn assign_ids(rules: &mut [LifecycleRule]) -> S3Result<()> {
    let mut taken = BTreeSet::new();
    for id in rules.iter().filter_map(|rule| rule.id.clone()).filter(|id| !id.is_empty()) {
        if id.chars().count() > ID_CHARS_MAX || !taken.insert(id) {
            return Err(s3_error!(InvalidArgument, "The ID of a rule must be unique and have at most {ID_CHARS_MAX} characters."));
        }
    }
    let mut unused = (1..).map(|number: usize| format!("rule-{number}")).filter(|id| !taken.contains(id));
    for rule in rules.iter_mut().filter(|rule| rule.id.as_ref().is_none_or(String::is_empty)) {
        rule.id = unused.next();
    }
    Ok(())
}

pub(crate) fn rule(given: &LifecycleRule) -> S3Result<Rule> {
    if given.transitions.is_some() || given.noncurrent_version_transitions.is_some() {
        return Err(s3_error!(InvalidStorageClass, "Transitions are not supported, because STANDARD is the only storage class."));
    }
    let rule = Rule {
        id: given.id.clone().unwrap_or_default(),
        filter: filter(given)?,
        current: given.expiration.as_ref().map(current).transpose()?.flatten(),
        noncurrent: given.noncurrent_version_expiration.as_ref().map(noncurrent).transpose()?,
        upload_days: given
            .abort_incomplete_multipart_upload
            .as_ref()
            .map(|abort| days("DaysAfterInitiation", abort.days_after_initiation))
            .transpose()?,
    };

    if given.expiration.is_none() && rule.noncurrent.is_none() && rule.upload_days.is_none() {
        return Err(s3_error!(InvalidRequest, "A rule needs at least one action."));
    }
    let is_bare_prefix = rule.filter == Filter { prefix: rule.filter.prefix.clone(), ..Filter::default() };
    if !is_bare_prefix && (rule.upload_days.is_some() || rule.current == Some(CurrentExpiry::LoneMarker)) {
        return Err(s3_error!(
            InvalidRequest,
            "AbortIncompleteMultipartUpload and ExpiredObjectDeleteMarker cannot filter by tags or size."
        ));
    }
    Ok(rule)
}

fn days(element: &str, given: Option<i32>) -> S3Result<u32> {
    let days = given.and_then(|days| u32::try_from(days).ok()).filter(|days| *days > 0);
    days.ok_or_else(|| s3_error!(InvalidArgument, "{element} must be a positive integer."))
}

fn current(given: &LifecycleExpiration) -> S3Result<Option<CurrentExpiry>> {
    match (given.days, &given.date, given.expired_object_delete_marker) {
        (Some(_), None, None | Some(false)) => Ok(Some(CurrentExpiry::Days(days("Days", given.days)?))),
        (None, Some(date), None | Some(false)) => Ok(Some(CurrentExpiry::Date(midnight(date)?))),
        (None, None, Some(removes)) => Ok(removes.then_some(CurrentExpiry::LoneMarker)),
        _ => Err(s3_error!(MalformedXML, "An Expiration has exactly one of Days, Date and ExpiredObjectDeleteMarker.")),
    }
}

fn midnight(date: &Timestamp) -> S3Result<TimeNs> {
    let ns = TimeNs::try_from(OffsetDateTime::from(date.clone()).unix_timestamp_nanos()).ok().filter(|ns| *ns >= 0 && ns % DAY_NS == 0);
    ns.ok_or_else(|| s3_error!(InvalidArgument, "Date must be at midnight UTC, in the years 1970 to 2261."))
}

fn noncurrent(given: &NoncurrentVersionExpiration) -> S3Result<NoncurrentExpiry> {
    let newer_kept = u32::try_from(given.newer_noncurrent_versions.unwrap_or(0)).ok().filter(|count| *count <= NEWER_KEPT_MAX);
    Ok(NoncurrentExpiry {
        days: days("NoncurrentDays", given.noncurrent_days)?,
        newer_kept: newer_kept.ok_or_else(|| s3_error!(InvalidArgument, "NewerNoncurrentVersions is at most {NEWER_KEPT_MAX}."))?,
    })
}

/// AWS wants several conditions inside `And`. Outside it they can only mean the same, so they are accepted there too.
fn filter(rule: &LifecycleRule) -> S3Result<Filter> {
    let outer = rule.filter.clone().unwrap_or_default();
    let inner = outer.and.unwrap_or_default();
    let prefixes = [&rule.prefix, &outer.prefix, &inner.prefix].map(|prefix| prefix.as_deref().unwrap_or(""));
    let prefix = prefixes.into_iter().max_by_key(|prefix| prefix.len()).unwrap_or("");
    if prefix.len() > PREFIX_BYTES_MAX || !prefixes.iter().all(|other| prefix.starts_with(other)) {
        return Err(s3_error!(InvalidRequest, "A rule has one Prefix of at most {PREFIX_BYTES_MAX} bytes."));
    }
    let tags = outer.tag.into_iter().chain(inner.tags.unwrap_or_default()).collect();
    let tags = crate::tags::Tags::from_set(tags, crate::tags::OBJECT_TAGS_MAX)?.into_set();
    let bound = |outer: Option<i64>, inner: Option<i64>| match (outer, inner) {
        (Some(_), Some(_)) => Err(s3_error!(MalformedXML, "A filter names each size limit once.")),
        _ => outer.or(inner).map(u64::try_from).transpose().map_err(|_| s3_error!(InvalidArgument, "An object size cannot be negative.")),
    };
    let larger_than = bound(outer.object_size_greater_than, inner.object_size_greater_than)?;
    let smaller_than = bound(outer.object_size_less_than, inner.object_size_less_than)?;
    if larger_than.zip(smaller_than).is_some_and(|(low, high)| low >= high) {
        return Err(s3_error!(InvalidRequest, "ObjectSizeGreaterThan must be less than ObjectSizeLessThan."));
    }
    let tags = tags.into_iter().map(|tag| (tag.key.unwrap_or_default(), tag.value.unwrap_or_default())).collect();
    Ok(Filter { prefix: crate::ops::key(prefix), tags, larger_than, smaller_than })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn compiled(rule: &str) -> Result<Lifecycle, String> {
        let xml = format!("<LifecycleConfiguration><Rule><Status>Enabled</Status>{rule}</Rule></LifecycleConfiguration>");
        compile(crate::xml::parse(xml.as_bytes()).map_err(|_| "unparsed")?, None).map_err(|e| e.code().as_str().to_string())
    }

    const EXPIRE: &str = "<Expiration><Days>1</Days></Expiration>";

    #[test]
    fn all_conditions_of_a_filter_apply() {
        let and = "<And><Prefix>a</Prefix><Tag><Key>k</Key><Value>v</Value></Tag><ObjectSizeLessThan>9</ObjectSizeLessThan></And>";
        let lifecycle = compiled(&format!("<Filter><Prefix>a/</Prefix>{and}</Filter>{EXPIRE}")).unwrap();
        let filter = Filter { prefix: "a/".into(), tags: vec![("k".into(), "v".into())], larger_than: None, smaller_than: Some(9) };
        assert_eq!(lifecycle.rules, [Rule { id: "rule-1".into(), filter, current: Some(CurrentExpiry::Days(1)), ..Rule::default() }]);
        assert_eq!(compile(parse(&lifecycle.document).unwrap(), None).unwrap(), lifecycle);
    }

    #[test]
    fn a_rule_that_could_delete_more_than_it_says_is_refused() {
        for (rule, code) in [
            (format!("<Filter><prefix>a</prefix></Filter>{EXPIRE}"), "unparsed"),
            (format!("<Filter><Prefix>a</Prefix><Prefix>b</Prefix></Filter>{EXPIRE}"), "unparsed"),
            (format!("<Prefix>a</Prefix><Filter><Prefix>b</Prefix></Filter>{EXPIRE}"), "InvalidRequest"),
            (format!("<Filter><Tag></Tag></Filter>{EXPIRE}"), "InvalidTag"),
            (format!("<Filter><ObjectSizeLessThan>-1</ObjectSizeLessThan></Filter>{EXPIRE}"), "InvalidArgument"),
            (format!("<Transition><Days>1</Days><StorageClass>GLACIER</StorageClass></Transition>{EXPIRE}"), "InvalidStorageClass"),
            ("<Expiration><Days>0</Days></Expiration>".into(), "InvalidArgument"),
            ("<Expiration></Expiration>".into(), "MalformedXML"),
            ("<Expiration><Date>2030-01-01T00:00:00+01:00</Date></Expiration>".into(), "InvalidArgument"),
            ("<NoncurrentVersionExpiration></NoncurrentVersionExpiration>".into(), "InvalidArgument"),
            (format!("<Filter>a</Filter>{EXPIRE}"), "unparsed"),
            (format!("<Filter><And>a</And></Filter>{EXPIRE}"), "unparsed"),
            (format!("<Filter><Prefix/>a</Filter>{EXPIRE}"), "unparsed"),
            (String::new(), "InvalidRequest"),
        ] {
            assert_eq!(compiled(&rule).err().as_deref(), Some(code), "{rule}");
        }
    }
}
