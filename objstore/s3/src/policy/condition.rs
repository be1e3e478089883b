//! One condition of a statement: an operator, a key and the values to compare with.

use super::context::{self, Context, ValueType};
use super::minio;
use super::pattern::{Pattern, Syntax};
use crate::network::Network;
use std::borrow::Cow;
use std::cmp::Ordering::{self, Equal, Greater, Less};
use time::format_description::well_known::{Iso8601, Rfc3339};
use time::{OffsetDateTime, PrimitiveDateTime};

/// A longer value of a request is not compared. The request is denied instead.
const VALUE_BYTES_MAX: usize = 4096;

#[derive(Debug)]
pub struct Condition {
    pub key: String,
    test: Test,
    negated: bool,
    /// Whether every value of the request must pass, or just one.
    for_all: bool,
    /// The result if the request has no value.
    if_absent: bool,
    /// As in MinIO, `?` matches one byte.
    counts_bytes: bool,
}

#[derive(Debug)]
enum Test {
    Text(Vec<Pattern>),
    /// Dates are seconds since 1970.
    Order(&'static [Ordering], Vec<f64>),
    Bool(Vec<bool>),
    Address(Vec<Network>),
    Null(Vec<bool>),
}

impl Condition {
    pub fn parse(operator: &str, name: &str, values: &[String], variables: bool) -> Result<Condition, String> {
        let key = name.to_lowercase();
        let key_type = context::value_type(&key).ok_or_else(|| format!("the condition key {name:?} is not supported"))?;

        let (quantifier, rest) = operator.split_once(':').map_or((None, operator), |(quantifier, rest)| (Some(quantifier), rest));
        let (base, if_exists) = rest.strip_suffix("IfExists").map_or((rest, false), |base| (base, true));
        let unknown = || format!("the condition operator {operator:?} is not supported");
        let negated = base.contains("Not");

        let text = |wildcards, ignore_case| {
            let patterns =
                values.iter().map(|value| Pattern::parse(&comparable(&key, value), Syntax { wildcards, variables, ignore_case }));
            patterns.collect::<Result<_, _>>().map(Test::Text)
        };
        let (test, fits) = match base {
            "StringEquals" | "StringNotEquals" => (text(false, false)?, !matches!(key_type, ValueType::Address | ValueType::Date)),
            "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => (text(false, true)?, key_type == ValueType::Text),
            "StringLike" | "StringNotLike" => (text(true, false)?, key_type == ValueType::Text),
            "ArnEquals" | "ArnNotEquals" | "ArnLike" | "ArnNotLike" => (text(true, false)?, key == context::PRINCIPAL_ARN),
            "Bool" => (Test::Bool(each(values, "true or false", boolean)?), key_type == ValueType::Bool),
            "Null" if base == operator => (Test::Null(each(values, "true or false", boolean)?), true),
            "IpAddress" | "NotIpAddress" => {
                (Test::Address(each(values, "an IP address or range", Network::parse)?), key_type == ValueType::Address)
            }
            _ => match (base.strip_prefix("Numeric").and_then(orderings), base.strip_prefix("Date").and_then(orderings)) {
                (Some(order), _) => {
                    (Test::Order(order, each(values, "a number", number)?), key_type == ValueType::Number || key == context::EPOCH_TIME)
                }
                (_, Some(order)) => (Test::Order(order, each(values, "a date", seconds)?), key_type == ValueType::Date),
                _ => return Err(unknown()),
            },
        };
        if !fits {
            return Err(format!("the operator {operator} does not fit the values of {name}"));
        }

        let for_all = match quantifier {
            None => negated,
            Some("ForAllValues") => true,
            Some("ForAnyValue") => false,
            Some(_) => return Err(unknown()),
        };
        Ok(Condition { key, test, negated, for_all, if_absent: if_exists || for_all, counts_bytes: false })
    }

    /// The same condition as MinIO evaluates it, on MinIO's values of the request.
    pub fn parse_as_minio(operator: &str, name: &str, values: &[String]) -> Result<Condition, String> {
        let mut condition = Self::parse(operator, name, values, true)?;
        let if_exists = operator.ends_with("IfExists");
        match &mut condition.test {
            // MinIO has no such operators.
            Test::Text(_) if if_exists => return Ok(condition),
            Test::Text(patterns) => {
                if condition.key == context::COPY_SOURCE {
                    let syntax = Syntax { wildcards: operator.ends_with("Like"), variables: true, ignore_case: operator.ends_with("Case") };
                    *patterns = values.iter().map(|value| Pattern::parse(value, syntax)).collect::<Result<_, _>>()?;
                }

                // MinIO negates the result for all values, instead of the test of each.
                condition.for_all = operator.starts_with("ForAllValues:") != condition.negated;
                condition.if_absent = condition.for_all;
            }
            // MinIO cannot read seconds as a date.
            Test::Order(..) if condition.key == context::EPOCH_TIME && operator.contains("Date") => {
                condition.test = Test::Bool(Vec::new());
                condition.negated = false;
            }
            Test::Order(..) => condition.if_absent = if_exists,
            Test::Bool(_) | Test::Address(_) | Test::Null(_) => {}
        }
        Ok(Condition { key: minio::key_of(name), counts_bytes: true, ..condition })
    }

    /// `None` if a value of the request cannot be compared.
    pub fn holds(&self, context: &Context) -> Option<bool> {
        let mut values = context.values(&self.key).peekable();
        let is_absent = values.peek().is_none();
        if let Test::Null(wanted) = &self.test {
            return Some(wanted.contains(&is_absent));
        }
        if is_absent {
            return Some(self.if_absent);
        }
        let depends_on_bytes = |value: &str| self.counts_bytes && self.patterns().iter().any(|pattern| pattern.depends_on_bytes(value));
        if context.values(&self.key).any(|value| value.len() > VALUE_BYTES_MAX || depends_on_bytes(value)) {
            return None;
        }
        let passes = |value: &str| self.test.matches(value, context) != self.negated;
        Some(if self.for_all { values.all(passes) } else { values.any(passes) })
    }

    /// Whether only known senders meet the condition.
    pub fn excludes_strangers(&self) -> bool {
        let is_key = |pattern: &Pattern| pattern.is_fixed() && !pattern.matches(context::ANONYMOUS, &Context::default());
        match &self.test {
            _ if self.negated || self.if_absent => false,
            Test::Address(networks) => !networks.iter().any(|network| network.is_public()),
            Test::Text(patterns) => {
                [context::USER_ID, context::USER_NAME, context::PRINCIPAL_ARN].contains(&self.key.as_str()) && patterns.iter().all(is_key)
            }
            _ => false,
        }
    }

    pub fn patterns(&self) -> &[Pattern] {
        if let Test::Text(patterns) = &self.test { patterns } else { &[] }
    }
}

impl Test {
    fn matches(&self, value: &str, context: &Context) -> bool {
        match self {
            Test::Text(patterns) => patterns.iter().any(|pattern| pattern.matches(value, context)),
            Test::Order(wanted, limits) => {
                seconds(value).is_some_and(|value| limits.iter().filter_map(|limit| value.partial_cmp(limit)).any(|o| wanted.contains(&o)))
            }
            Test::Bool(wanted) | Test::Null(wanted) => boolean(value).is_some_and(|value| wanted.contains(&value)),
            Test::Address(networks) => value.parse().is_ok_and(|address| networks.iter().any(|network| network.contains(address))),
        }
    }
}

fn each<T>(values: &[String], what: &str, read: fn(&str) -> Option<T>) -> Result<Vec<T>, String> {
    values.iter().map(|value| read(value.trim()).ok_or_else(|| format!("{value:?} is not {what}"))).collect()
}

fn orderings(comparison: &str) -> Option<&'static [Ordering]> {
    Some(match comparison {
        "Equals" | "NotEquals" => &[Equal],
        "LessThan" => &[Less],
        "LessThanEquals" => &[Less, Equal],
        "GreaterThan" => &[Greater],
        "GreaterThanEquals" => &[Greater, Equal],
        _ => return None,
    })
}

fn boolean(text: &str) -> Option<bool> {
    text.to_ascii_lowercase().parse().ok()
}

fn number(text: &str) -> Option<f64> {
    text.parse().ok().filter(|number: &f64| number.is_finite())
}

/// Reads seconds since 1970, or a time in ISO 8601 format. A day begins at midnight, and a time without an offset is in UTC.
pub fn seconds(text: &str) -> Option<f64> {
    let with_offset = |text: &str| OffsetDateTime::parse(text, &Iso8601::DEFAULT).ok();
    let local = || PrimitiveDateTime::parse(text, &Iso8601::DEFAULT).ok().map(PrimitiveDateTime::assume_utc);
    // The parser wants the date and the offset in one style, but `date +%FT%T%z` mixes the two.
    let mixed =
        || text.split_at_checked(text.len().checked_sub(2)?).and_then(|(start, minutes)| with_offset(&format!("{start}:{minutes}")));
    rfc_3339_seconds(text).or_else(|| with_offset(text).or_else(mixed).or_else(local).map(|time| time.unix_timestamp() as f64))
}

fn rfc_3339_seconds(text: &str) -> Option<f64> {
    let time = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok().map(|time| time.unix_timestamp() as f64);
    number(text).or_else(|| time(text)).or_else(|| time(&format!("{text}T00:00:00Z")))
}

/// A value of a policy, in the form that requests have.
fn comparable<'a>(key: &str, value: &'a str) -> Cow<'a, str> {
    match (key, value.strip_prefix("arn:aws:iam::").and_then(|rest| rest.split_once(':'))) {
        // Policies name a copy's source with or without a leading slash.
        (context::COPY_SOURCE, _) => value.trim_start_matches('/').into(),
        // As in a principal, the account's number is ignored.
        (context::PRINCIPAL_ARN, Some((_, name))) => format!("{}{name}", context::ARN_START).into(),
        _ => value.into(),
    }
}
