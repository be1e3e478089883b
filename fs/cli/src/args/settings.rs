//! Parsers for the values of flags and for the text of a configuration file.

use std::net::{IpAddr, Ipv6Addr};
use toml::{Table, Value};

const DEFAULT_PORT: u16 = 7400;
const NAME_BYTES_MAX: usize = 253;

pub fn host_name(text: &str) -> Result<String, String> {
    let name = text.trim();
    let valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    valid.then(|| name.to_string()).ok_or_else(|| "a host name consists of letters, digits, dots, hyphens and underscores".into())
}

/// A DNS name, in lower case. Accepts `*.example.com` for `example.com`.
pub fn domain(text: &str) -> Result<String, String> {
    let name = host_name(text.trim().trim_start_matches("*.").trim_matches('.')).ok().filter(|name| name.parse::<IpAddr>().is_err());
    name.map(|name| name.to_ascii_lowercase()).ok_or_else(|| "write a DNS name without a scheme or port, such as s3.example.com".into())
}

/// The cluster port speaks TLS, so people write its address as a URL.
fn without_schemes(text: &str) -> String {
    ["https://", "HTTPS://", "grpcs://"].iter().fold(text.into(), |text: String, scheme| text.replace(scheme, ""))
}

/// Returns `HOST:PORT`. Names are resolved at each connection, not here.
pub fn node_address(text: &str) -> Result<String, String> {
    let text = without_schemes(text);
    let text = text.trim().trim_end_matches('/');
    let invalid = || format!("'{text}' is not a node's address; write HOST:PORT, for example 10.0.0.1:{DEFAULT_PORT}");
    let (host, port) = match text.rsplit_once(':').filter(|_| text.parse::<Ipv6Addr>().is_err() && !text.ends_with(']')) {
        Some((host, port)) => (host, port.parse::<u16>().ok().filter(|port| *port != 0).ok_or_else(invalid)?),
        None => (text, DEFAULT_PORT),
    };
    let bare = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    match bare.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(invalid()),
        Ok(IpAddr::V6(_)) => Ok(format!("[{bare}]:{port}")),
        // The resolver would read a lone port number as an IPv4 address.
        _ if host.trim().bytes().all(|byte| byte.is_ascii_digit()) => Err(invalid()),
        _ => Ok(format!("{}:{port}", host_name(host).map_err(|_| invalid())?)),
    }
}

/// The first argument of `holdfast mount`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Source {
    pub nodes: Vec<String>,
    pub bucket: String,
    /// The path that follows the bucket.
    pub subdir: Option<String>,
}

pub fn source(text: &str) -> Result<Source, String> {
    let text = without_schemes(text);
    let parts = text.trim().trim_end_matches('/').split_once('/').filter(|(nodes, path)| !nodes.starts_with('.') && !path.starts_with('/'));
    let (nodes, path) = parts.ok_or("write node addresses, a slash and one bucket, for example a:7400,b:7400/shared")?;
    let (bucket, subdir) = path.split_once('/').map_or((path, None), |(bucket, subdir)| (bucket, Some(subdir.into())));
    // NFS users write `host:/bucket`.
    let nodes = nodes.trim_end_matches([':', ',']).split(',').map(node_address).collect::<Result<_, _>>()?;
    Ok(Source { nodes, bucket: bucket.into(), subdir })
}

/// The keys of a configuration file, each with its values as they would be typed on the command line.
pub fn parse_config(text: &str) -> Result<Vec<(String, Vec<String>)>, String> {
    let text = text.trim_start_matches('\u{FEFF}').replace("\r\n", "\n").replace('\r', "\n");
    // The parser's own report quotes the line, which is a secret if the file is a token or a credentials file.
    let table: Table = text.parse().map_err(|e: toml::de::Error| {
        let line = 1 + text.bytes().take(e.span().map_or(0, |span| span.start)).filter(|byte| *byte == b'\n').count();
        if text.lines().nth(line - 1).is_some_and(|line| line.contains(['\u{A0}', '“', '”'])) {
            return format!("line {line}: replace non-breaking spaces and curly quotes with plain ones");
        }
        format!("line {line}: {}; a setting looks like: code = \"4+2\"", e.message())
    })?;
    let setting = |(key, value): (String, Value)| {
        let values = if let Value::Array(values) = value { values } else { vec![value] };
        let values = values.into_iter().map(|value| match value {
            Value::String(text) => Ok(text),
            Value::Integer(number) => Ok(number.to_string()),
            Value::Boolean(flag) => Ok(flag.to_string()),
            Value::Table(_) => Err(format!("[{key}]: the file has no sections; put every setting at the top level")),
            _ => Err(format!("{key}: put the value in quotes")),
        });
        let values = values.collect::<Result<Vec<_>, String>>()?;
        Ok((key, values))
    };
    table.into_iter().map(setting).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_get_the_default_port() {
        let nodes = ["a:7400", "10.0.0.2:1", "[::1]:7400", "[::1]:2"].map(String::from).into();
        assert_eq!(source("a, 10.0.0.2:1,::1,[::1]:2:/shared/"), Ok(Source { nodes, bucket: "shared".into(), subdir: None }));
        assert_eq!(source("a/b/c/d/").map(|source| (source.bucket, source.subdir)), Ok(("b".into(), Some("c/d".into()))));
        for text in ["a", "/b", "./data", "http://a/b", "7400/b", "0.0.0.0/b", "a:0/b", "a:99999/b"] {
            assert!(source(text).is_err(), "{text}");
        }
    }
}
