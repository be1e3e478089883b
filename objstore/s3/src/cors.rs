//! A bucket's CORS rules: their limits, their stored form and the rule that matches a request.

use holdfast_objstore_proto::meta::XATTR_VALUE_BYTES_MAX;
use hyper::header::HeaderName;
use s3s::dto::{CORSConfiguration, CORSRule};
use s3s::xml::{Deserialize, Deserializer, Serialize, Serializer};
use s3s::{S3Error, S3Result, s3_error};

const RULES_MAX: usize = 100;
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];

/// Checks a configuration and returns the XML to store.
pub fn stored(configuration: &CORSConfiguration) -> S3Result<String> {
    if !(1..=RULES_MAX).contains(&configuration.cors_rules.len()) {
        return Err(s3_error!(MalformedXML, "A CORS configuration has 1 to {RULES_MAX} rules."));
    }
    configuration.cors_rules.iter().try_for_each(check)?;
    let mut xml = Vec::new();
    configuration.serialize(&mut Serializer::new(&mut xml)).map_err(S3Error::internal_error)?;
    if xml.len() > XATTR_VALUE_BYTES_MAX {
        return Err(s3_error!(MaxMessageLengthExceeded, "A CORS configuration has at most {XATTR_VALUE_BYTES_MAX} bytes."));
    }
    String::from_utf8(xml).map_err(S3Error::internal_error)
}

fn check(rule: &CORSRule) -> S3Result<()> {
    if rule.allowed_methods.is_empty() || rule.allowed_origins.is_empty() {
        return Err(s3_error!(MalformedXML, "A CORS rule needs an AllowedMethod and an AllowedOrigin."));
    }
    if let Some(method) = rule.allowed_methods.iter().find(|method| !METHODS.contains(&method.as_str())) {
        return Err(s3_error!(InvalidRequest, "The AllowedMethod '{method}' is not one of {}.", METHODS.join(", ")));
    }
    let is_pattern = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_graphic()) && text.matches('*').count() <= 1;
    if let Some(pattern) = rule.allowed_origins.iter().chain(rule.allowed_headers.iter().flatten()).find(|text| !is_pattern(text)) {
        return Err(s3_error!(InvalidRequest, "The origin or header '{pattern}' must be ASCII without spaces and have at most one *."));
    }
    if let Some(name) = rule.expose_headers.iter().flatten().find(|name| HeaderName::try_from(name.as_str()).is_err()) {
        return Err(s3_error!(InvalidRequest, "The ExposeHeader '{name}' is not a header name."));
    }
    if rule.max_age_seconds.is_some_and(|seconds| seconds < 0) {
        return Err(s3_error!(InvalidRequest, "MaxAgeSeconds cannot be negative."));
    }
    Ok(())
}

pub fn parse(xml: &str) -> S3Result<CORSConfiguration> {
    CORSConfiguration::deserialize(&mut Deserializer::new(xml.as_bytes())).map_err(S3Error::internal_error)
}

/// The first rule that allows the origin, the method and all the headers.
pub fn matching<'a>(rules: &'a [CORSRule], origin: &str, method: &str, headers: &[&str]) -> Option<&'a CORSRule> {
    rules.iter().find(|rule| {
        rule.allowed_methods.iter().any(|allowed| allowed == method)
            && rule.allowed_origins.iter().any(|pattern| matches(pattern, origin))
            && headers.iter().all(|name| rule.allowed_headers.iter().flatten().any(|pattern| matches(pattern, name)))
    })
}

/// Ignores case. A `*` stands for any text.
fn matches(pattern: &str, text: &str) -> bool {
    let Some((start, end)) = pattern.split_once('*') else { return pattern.eq_ignore_ascii_case(text) };
    let text = text.as_bytes();
    text.len() >= start.len() + end.len()
        && text[..start.len()].eq_ignore_ascii_case(start.as_bytes())
        && text[text.len() - end.len()..].eq_ignore_ascii_case(end.as_bytes())
}
