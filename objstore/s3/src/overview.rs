//! What a bucket's S3 settings make it do, in words, for `holdfast bucket info` and the console.

use crate::access::rules::Rules;
use crate::settings::Setting;
use crate::{cors, granted, lifecycle, lock};
use holdfast_objstore_base::date::iso;
use holdfast_objstore_proto::meta::{CurrentExpiry, Filter, Protection, RetentionPeriod, Rule, Xattrs};

pub struct Overview<'a> {
    pub bucket: &'a str,
    /// Those of the bucket's root directory.
    pub attributes: &'a Xattrs,
    pub protection: &'a Protection,
}

impl Overview<'_> {
    /// The words with which a list marks the bucket. The ACLs of single objects do not count, because finding them takes a scan.
    pub fn marks(&self) -> Vec<String> {
        let deletes_objects = |rule: &Rule| matches!(rule.current, Some(CurrentExpiry::Days(_) | CurrentExpiry::Date(_)));
        let marks = [
            ("public", Rules::stored_in(self.bucket, self.attributes).admit_strangers()),
            ("expires", self.rules().iter().any(|(rule, is_enabled)| *is_enabled && deletes_objects(rule))),
            ("locked", self.protection.has_lock),
        ];
        marks.into_iter().filter(|(_, applies)| *applies).map(|(mark, _)| mark.into()).collect()
    }

    /// The document, as it was stored.
    pub fn policy(&self) -> Option<String> {
        self.stored(Setting::Policy)
    }

    /// A phrase each for the policy and the ACL.
    pub fn access(&self) -> Vec<String> {
        let mut attributes = self.attributes.clone();
        attributes.0.remove(Setting::Cors.attribute().as_slice());
        granted::of_bucket(self.bucket, &attributes, 0)
    }

    /// The id of each lifecycle rule, and what it does.
    pub fn lifecycle(&self) -> Vec<(String, String)> {
        let describe = |(rule, is_enabled): (Rule, bool)| {
            let effect = format!("{}{}: {}", if is_enabled { "" } else { "disabled; " }, scope(&rule.filter), actions(&rule));
            (rule.id, effect)
        };
        self.rules().into_iter().map(describe).collect()
    }

    /// `None` without object lock.
    pub fn lock(&self) -> Option<String> {
        let Some(default) = self.protection.default_retention else {
            return self.protection.has_lock.then(|| "on, without a default retention".into());
        };
        let period = match default.period {
            RetentionPeriod::Days(days) => counted(days, "day"),
            RetentionPeriod::Years(years) => counted(years, "year"),
        };
        Some(format!("each new version is locked for {period} in {} mode", lock::mode_text(default.mode).to_lowercase()))
    }

    /// A phrase for each rule.
    pub fn cors(&self) -> Vec<String> {
        let rules = self.stored(Setting::Cors).and_then(|xml| cors::parse(&xml).ok()).map_or(Vec::new(), |stored| stored.cors_rules);
        rules.iter().map(|rule| format!("{} from {}", rule.allowed_methods.join(", "), rule.allowed_origins.join(", "))).collect()
    }

    fn stored(&self, setting: Setting) -> Option<String> {
        self.attributes.get(&setting.attribute()).map(|value| String::from_utf8_lossy(value).into_owned())
    }

    /// Each lifecycle rule, and whether it is enabled. The document was checked before it was stored.
    fn rules(&self) -> Vec<(Rule, bool)> {
        let stored = self.protection.lifecycle.as_deref().and_then(|document| lifecycle::parse(document).ok());
        let rules = stored.map_or(Vec::new(), |stored| stored.rules);
        rules.iter().filter_map(|given| Some((lifecycle::rule(given).ok()?, given.status.as_str() == "Enabled"))).collect()
    }
}

fn counted(count: impl Into<u64>, unit: &str) -> String {
    let count = count.into();
    format!("{count} {unit}{}", if count == 1 { "" } else { "s" })
}

fn scope(filter: &Filter) -> String {
    let mut conditions = Vec::new();
    if !filter.prefix.is_empty() {
        conditions.push(format!("that start with {}", String::from_utf8_lossy(&filter.prefix)));
    }
    conditions.extend(filter.tags.iter().map(|(key, value)| format!("with the tag {key}={value}")));
    conditions.extend(filter.larger_than.map(|bytes| format!("of over {}", counted(bytes, "byte"))));
    conditions.extend(filter.smaller_than.map(|bytes| format!("of under {}", counted(bytes, "byte"))));

    if conditions.is_empty() { "all keys".into() } else { format!("keys {}", conditions.join(", ")) }
}

fn actions(rule: &Rule) -> String {
    let current = rule.current.map(|expiry| match expiry {
        CurrentExpiry::Days(days) => format!("delete objects after {}", counted(days, "day")),
        CurrentExpiry::Date(date) => format!("delete objects from {} on", iso(date.unsigned_abs())),
        CurrentExpiry::LoneMarker => "remove delete markers that hide nothing".into(),
    });
    let noncurrent = rule.noncurrent.map(|expiry| {
        let kept = if expiry.newer_kept == 0 { String::new() } else { format!(" except the newest {}", expiry.newer_kept) };
        format!("delete old versions after {}{kept}", counted(expiry.days, "day"))
    });
    let uploads = rule.upload_days.map(|days| format!("abort uploads after {}", counted(days, "day")));

    let actions = Vec::from_iter([current, noncurrent, uploads].into_iter().flatten());
    if actions.is_empty() { "do nothing".into() } else { actions.join(", ") }
}
