//! The value of `--etcd`: endpoints and a key prefix.

use std::fmt;
use std::net::Ipv6Addr;
use std::num::NonZeroU16;
use std::str::FromStr;

const DEFAULT_PORT: &str = "2379";
const DEFAULT_PREFIX: &str = "/holdfast";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub tls: bool,
    /// `HOST:PORT`, at least one.
    pub endpoints: Vec<String>,
    /// Starts with a slash and does not end with one.
    pub prefix: String,
}

impl Address {
    pub(crate) fn scheme(&self) -> &'static str {
        if self.tls { "https" } else { "http" }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}://{}{}", self.scheme(), self.endpoints.join(","), self.prefix)
    }
}

impl FromStr for Address {
    type Err = &'static str;

    /// Any item of the list may carry the scheme and the prefix. Errors never quote the text, which may hold a password.
    fn from_str(text: &str) -> Result<Address, Self::Err> {
        if text.contains('@') {
            return Err("the address takes no user or password; use --etcd-user and --etcd-password-file");
        }

        let (mut tls, mut prefix, mut endpoints) = (None, None, Vec::new());
        for mut item in text.split(',').map(str::trim).filter(|item| !item.is_empty()) {
            if let Some((scheme, rest)) = item.split_once("://") {
                let secure = match scheme.to_ascii_lowercase().as_str() {
                    "http" => false,
                    "https" => true,
                    _ => return Err("the scheme is http or https"),
                };
                if *tls.get_or_insert(secure) != secure {
                    return Err("the endpoints mix http and https");
                }
                item = rest;
            }

            let (authority, path) = item.split_once('/').unwrap_or((item, ""));
            let path = path.trim_matches('/');
            if path.contains(|c: char| c.is_whitespace() || c.is_control() || "?#:".contains(c)) {
                return Err("a prefix has no space, '?', '#' or ':'; separate endpoints with commas");
            }
            if !path.is_empty() && *prefix.get_or_insert(path) != path {
                return Err("the endpoints name different prefixes");
            }

            endpoints.push(endpoint(authority).ok_or("an endpoint is HOST[:PORT], with an IPv6 address in brackets")?);
        }

        if endpoints.is_empty() {
            return Err("write http://HOST:PORT/PREFIX");
        }
        Ok(Address { tls: tls.unwrap_or(false), endpoints, prefix: prefix.map_or(DEFAULT_PREFIX.into(), |path| format!("/{path}")) })
    }
}

fn endpoint(authority: &str) -> Option<String> {
    let (host, port) = authority.rsplit_once(':').filter(|_| !authority.ends_with(']')).unwrap_or((authority, DEFAULT_PORT));
    let valid = match host.strip_prefix('[') {
        Some(rest) => rest.strip_suffix(']')?.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)),
    };
    let port: NonZeroU16 = port.parse().ok()?;
    valid.then(|| format!("{host}:{port}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn common_spellings_are_normalised() {
        for (text, normal) in [
            ("a", "http://a:2379/holdfast"),
            (" HTTP://a:1/team/fs/ ", "http://a:1/team/fs"),
            ("https://a,b:2/p", "https://a:2379,b:2/p"),
            ("http://a:1/p, http://b:2/p,", "http://a:1,b:2/p"),
            ("[::1],[::1]:5/", "http://[::1]:2379,[::1]:5/holdfast"),
        ] {
            assert_eq!(text.parse::<Address>().unwrap().to_string(), normal);
        }
    }

    #[test]
    fn ambiguous_addresses_are_refused() {
        for text in ["", "/p", "s3://a", "http://a,https://b", "a/p,b/q", "a:0", "a:x", "::1", "u:secret@a", "a/p b/p", "a/p?x=1"] {
            assert!(text.parse::<Address>().is_err(), "{text}");
        }
    }
}
