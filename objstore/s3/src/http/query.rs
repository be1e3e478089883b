//! The query string: signature fields, request options that stand in for headers, and the parameters of the operation.

use crate::algorithm;
use crate::info::KEPT;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::header::{HeaderName, HeaderValue};
use hyper::{HeaderMap, Method, Uri};
use s3s::{S3Result, s3_error};
use std::borrow::Cow;
use std::collections::HashSet;

const SIGNATURE_V2: [&str; 3] = ["AWSAccessKeyId", "Expires", "Signature"];
const SIGNATURE_V4: [&str; 7] = [
    "X-Amz-Algorithm",
    "X-Amz-Content-Sha256",
    "X-Amz-Credential",
    "X-Amz-Date",
    "X-Amz-Expires",
    "X-Amz-Signature",
    "X-Amz-SignedHeaders",
];

/// These count as absent if they are empty. s3s would refuse them.
const OPTIONAL: [&str; 8] =
    ["encoding-type", "fetch-owner", "max-buckets", "max-keys", "max-parts", "max-uploads", "part-number-marker", "response-expires"];

#[derive(Clone, Copy, PartialEq)]
enum Role {
    Signature,
    /// An `x-amz-*` header that a presigner moved into the query.
    AmzHeader,
    /// A standard header of an upload, such as Content-Type. Some presigners repeat these in the query.
    ContentHeader,
    Operation,
    /// One of [`OPTIONAL`] without a value.
    Absent,
}

struct Parameter<'a> {
    raw: &'a str,
    name: Cow<'a, str>,
    value: Cow<'a, str>,
    role: Role,
}

pub struct Query<'a>(Vec<Parameter<'a>>);

fn role(name: &str, value: &str) -> Role {
    let lower = name.to_ascii_lowercase();
    if SIGNATURE_V2.contains(&name) || SIGNATURE_V4.iter().any(|field| field.eq_ignore_ascii_case(name)) {
        Role::Signature
    } else if lower.starts_with("x-amz-") || lower.starts_with("x-holdfast-") {
        Role::AmzHeader
    } else if KEPT.contains(&lower.as_str()) || lower == "content-md5" {
        Role::ContentHeader
    } else if value.is_empty() && OPTIONAL.contains(&name) {
        Role::Absent
    } else {
        Role::Operation
    }
}

impl<'a> Query<'a> {
    pub fn parse(query: &'a str) -> Self {
        let parameter = |raw: &'a str| {
            let (name, value) = form_urlencoded::parse(raw.as_bytes()).next()?;
            Some(Parameter { raw, role: role(&name, &value), name, value })
        };
        Self(query.split('&').filter_map(parameter).collect())
    }

    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.iter().find(|p| p.name == name).map(|p| &*p.value)
    }

    pub fn values(&self, name: &str) -> Vec<&str> {
        self.0.iter().filter(|p| p.name == name).map(|p| &*p.value).collect()
    }

    /// Every name and value, decoded.
    pub fn pairs(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|p| (&*p.name, &*p.value))
    }

    pub fn is_presigned_v2(&self) -> bool {
        self.get("Signature").is_some()
    }

    pub fn has_repeated_name(&self) -> bool {
        let mut seen = HashSet::new();
        !self.0.iter().all(|p| seen.insert(&p.name))
    }

    /// The names of the parameters that are neither signature fields nor options.
    pub fn operation_parameters(&self) -> impl Iterator<Item = &str> {
        self.0.iter().filter(|p| p.role == Role::Operation).map(|p| &*p.name)
    }

    /// The request target without signature fields and options.
    pub fn operation_uri(&self, path: &str) -> S3Result<Uri> {
        let kept: Vec<&str> = self.0.iter().filter(|p| p.role == Role::Operation).map(|p| p.raw).collect();
        let target = if kept.is_empty() { path.to_string() } else { format!("{path}?{}", kept.join("&")) };
        target.try_into().map_err(|_| s3_error!(InvalidURI))
    }

    /// Adds the options in the query to `headers`.
    pub fn copy_options(&self, method: &Method, headers: &mut HeaderMap) -> S3Result<()> {
        for option in self.0.iter().filter(|p| p.role == Role::AmzHeader || p.role == Role::ContentHeader && !method.is_safe()) {
            let (Ok(name), Ok(value)) = (HeaderName::try_from(&*option.name), HeaderValue::from_bytes(option.value.as_bytes())) else {
                return Err(s3_error!(InvalidArgument, "The query parameter {} is not valid as a header.", option.name));
            };
            if is_checksum_of_nothing(name.as_str(), &option.value) {
                continue;
            }
            match headers.get(&name) {
                None => drop(headers.try_insert(name, value).map_err(|_| s3_error!(InvalidArgument, "The query has too many options."))?),
                Some(sent) if *sent == value || option.role == Role::ContentHeader => {}
                Some(_) => return Err(s3_error!(InvalidArgument, "{name} is given twice, with different values.")),
            }
        }
        Ok(())
    }
}

/// The JavaScript SDK presigns an upload before it has the body, and by default puts the checksum of an empty body in the URL.
fn is_checksum_of_nothing(name: &str, value: &str) -> bool {
    algorithm::by_header(name).is_some_and(|algorithm| STANDARD.encode((algorithm.begin)().end()) == value)
}
