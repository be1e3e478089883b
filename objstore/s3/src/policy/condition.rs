//! One condition of a statement: an operator, a key and the values to compare with.

use super::context::{self, Context, ValueType};
use super::pattern::{Pattern, Syntax};
use std::cmp::Ordering::{self, Equal, Greater, Less};
use std::net::IpAddr;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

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

#[derive(Debug, Clone, Copy)]
struct Network {
    address: IpAddr,
    prefix_bits: u32,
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
            // Policies name a copy's source with or without a leading slash.
            let values = values.iter().map(|value| if key == context::COPY_SOURCE { value.trim_start_matches('/') } else { value });
            let patterns = values.map(|value| Pattern::parse(value, Syntax { wildcards, variables, ignore_case }));
            patterns.collect::<Result<_, _>>().map(Test::Text)
        };
        let (test, fits) = match base {
            "StringEquals" | "StringNotEquals" => (text(false, false)?, !matches!(key_type, ValueType::Address | ValueType::Date)),
            "StringEqualsIgnoreCase" | "StringNotEqualsIgnoreCase" => (text(false, true)?, key_type == ValueType::Text),
            "StringLike" | "StringNotLike" => (text(true, false)?, key_type == ValueType::Text),
            "Bool" => (Test::Bool(each(values, "true or false", boolean)?), key_type == ValueType::Bool),
            "Null" if base == operator => (Test::Null(each(values, "true or false", boolean)?), true),
            "IpAddress" | "NotIpAddress" => {
                (Test::Address(each(values, "an IP address or range", network)?), key_type == ValueType::Address)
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
        Ok(Condition { key, test, negated, for_all, if_absent: if_exists || for_all })
    }

    /// `None` if a value of the request is too long.
    pub fn holds(&self, context: &Context) -> Option<bool> {
        let mut values = context.values(&self.key).peekable();
        let is_absent = values.peek().is_none();
        if let Test::Null(wanted) = &self.test {
            return Some(wanted.contains(&is_absent));
        }
        if is_absent {
            return Some(self.if_absent);
        }
        if context.values(&self.key).any(|value| value.len() > VALUE_BYTES_MAX) {
            return None;
        }
        let passes = |value: &str| self.test.matches(value, context) != self.negated;
        Some(if self.for_all { values.all(passes) } else { values.any(passes) })
    }

    /// Whether only known senders meet the condition. AWS counts ranges wider than /8, or /32 for IPv6, as public.
    pub fn excludes_strangers(&self) -> bool {
        let is_key = |pattern: &Pattern| pattern.is_fixed() && !pattern.matches(context::ANONYMOUS, &Context::default());
        match &self.test {
            _ if self.negated || self.if_absent => false,
            Test::Address(networks) => networks.iter().all(|network| network.prefix_bits >= if network.address.is_ipv4() { 8 } else { 32 }),
            Test::Text(patterns) => [context::USER_ID, context::USER_NAME].contains(&self.key.as_str()) && patterns.iter().all(is_key),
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

impl Network {
    fn contains(self, address: IpAddr) -> bool {
        let common_bits = match (self.address, address) {
            (IpAddr::V4(a), IpAddr::V4(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            (IpAddr::V6(a), IpAddr::V6(b)) => (a.to_bits() ^ b.to_bits()).leading_zeros(),
            _ => return false,
        };
        common_bits >= self.prefix_bits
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

/// Reads seconds since 1970, a time in RFC 3339 format, or a day, which begins at midnight UTC.
pub fn seconds(text: &str) -> Option<f64> {
    let time = |text: &str| OffsetDateTime::parse(text, &Rfc3339).ok().map(|time| time.unix_timestamp() as f64);
    number(text).or_else(|| time(text)).or_else(|| time(&format!("{text}T00:00:00Z")))
}

fn network(text: &str) -> Option<Network> {
    let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
    // The address of a request is canonical too, so an IPv4 address in IPv6 form would never match.
    let address = address.parse().ok().filter(|address: &IpAddr| *address == address.to_canonical())?;
    let width = if address.is_ipv4() { 32 } else { 128 };
    let prefix_bits = bits.map_or(Some(width), |bits| bits.parse().ok()).filter(|bits| *bits <= width)?;
    Some(Network { address, prefix_bits })
}
