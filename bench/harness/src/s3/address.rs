//! The path-style URL of a bucket.

use std::str::FromStr;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Address {
    pub tls: bool,
    /// The value of the Host header.
    pub authority: String,
    pub host: String,
    pub port: u16,
    pub bucket: String,
}

impl FromStr for Address {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Address, Self::Err> {
        const INVALID: &str = "write the URL of an existing bucket, such as http://127.0.0.1:9000/home";
        let (scheme, rest) = text.trim().split_once("://").ok_or(INVALID)?;
        let (tls, default_port) = match scheme.to_ascii_lowercase().as_str() {
            "http" => (false, 80),
            "https" => (true, 443),
            _ => return Err(INVALID),
        };
        let (authority, bucket) = rest.trim_end_matches('/').split_once('/').ok_or(INVALID)?;
        let (host, port) = match authority.rsplit_once(':').filter(|_| !authority.ends_with(']')) {
            Some((host, port)) => (host, port.parse().map_err(|_| INVALID)?),
            None => (authority, default_port),
        };
        let plain = |word: &str, others: &str| !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || others.contains(c));
        if !plain(host, ".-_[]:") || !plain(bucket, ".-_") {
            return Err(INVALID);
        }
        Ok(Address { tls, authority: authority.into(), host: host.trim_matches(['[', ']']).into(), port, bucket: bucket.into() })
    }
}

#[cfg(test)]
mod tests {
    use super::Address;

    #[test]
    fn urls_name_a_host_and_a_bucket() {
        for (url, host, port) in [("http://a:9000/b/", "a", 9000), ("HTTPS://[::1]/b", "::1", 443), ("http://[::1]:1/b", "::1", 1)] {
            let address: Address = url.parse().unwrap();
            assert_eq!((address.host.as_str(), address.port, address.bucket.as_str()), (host, port, "b"));
        }
        for url in ["a/b", "s3://a/b", "http://a", "http://a/", "http://a/b/c", "http://u:p@a/b", "http://a:99999/b", "http:///b"] {
            assert!(url.parse::<Address>().is_err(), "{url}");
        }
    }
}
