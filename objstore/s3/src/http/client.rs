//! The client of a request: the peer of the connection, or the one that a trusted proxy forwards for.
//!
//! A client can send any header, and proxies append to it. Only the entries that trusted proxies appended count, so the list is read
//! from its end. `Forwarded` and `X-Real-IP` give no rights, because a proxy that does not set them passes the client's on.
//! Any other peer may be a proxy that nobody has listed. What its headers say can only take rights away.

use crate::network::Network;
use hyper::HeaderMap;
use s3s::{S3Result, s3_error};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Client {
    pub address: IpAddr,
    pub is_https: bool,
    /// Such as `1.3`. It is unknown behind a proxy.
    pub tls_version: Option<&'static str>,
    /// Present if a peer that is no trusted proxy forwards for somebody else. A policy must admit both.
    pub forwarded: Option<Forwarded>,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Forwarded {
    /// The last one in each of the three headers, or else the peer's. A proxy sets one of them, and may pass on a client's others.
    pub addresses: [IpAddr; 3],
    pub is_https: bool,
}

impl Client {
    pub fn of_connection(address: IpAddr, tls_version: Option<&'static str>) -> Client {
        Client { address: address.to_canonical(), is_https: tls_version.is_some(), tls_version, forwarded: None }
    }

    /// The client of one request on this peer's connection.
    pub fn of_request(self, proxies: &[Network], headers: &HeaderMap) -> S3Result<Client> {
        let is_proxy = |address| proxies.iter().any(|network| network.contains(address));
        if !is_proxy(self.address) {
            return Ok(Client { forwarded: self.forwards_for(headers), ..self });
        }
        let (mut addresses, mut schemes) =
            (entries(headers, "x-forwarded-for").rev().peekable(), entries(headers, "x-forwarded-proto").peekable());
        if addresses.peek().is_none() && schemes.peek().is_none() {
            // The proxy's host sent a request of its own.
            return Ok(self);
        }
        let mut address = self.address;
        while is_proxy(address)
            && let Some(entry) = addresses.next()
        {
            address = parse_address(entry).ok_or_else(|| s3_error!(InvalidRequest, "X-Forwarded-For must list IP addresses."))?;
        }
        let is_https = schemes.peek().is_some() && schemes.all(|scheme| scheme.eq_ignore_ascii_case(b"https"));
        Ok(Client { address, is_https, tls_version: None, forwarded: None })
    }

    fn forwards_for(self, headers: &HeaderMap) -> Option<Forwarded> {
        let last = |name| entries(headers, name).next_back();
        let standard = |name: &'static [u8]| {
            let mut pairs =
                last("forwarded")?.split(|byte| *byte == b';').filter_map(|pair| pair.trim_ascii().split_at_checked(name.len()));
            let (_, value) = pairs.find(|(start, _)| start.eq_ignore_ascii_case(name))?;
            Some(value.strip_prefix(b"\"").and_then(|value| value.strip_suffix(b"\"")).unwrap_or(value))
        };
        let addresses = [last("x-forwarded-for"), last("x-real-ip"), standard(b"for=")];
        let schemes = [last("x-forwarded-proto"), standard(b"proto=")];
        // An entry such as `unknown` lies only in the range of all addresses.
        let parse = |entry| parse_address(entry).unwrap_or(Ipv4Addr::UNSPECIFIED.into());

        addresses.iter().chain(&schemes).any(Option::is_some).then(|| Forwarded {
            addresses: addresses.map(|entry| entry.map_or(self.address, parse)),
            is_https: self.is_https && schemes.iter().flatten().all(|scheme| scheme.eq_ignore_ascii_case(b"https")),
        })
    }
}

fn entries<'a>(headers: &'a HeaderMap, name: &'static str) -> impl DoubleEndedIterator<Item = &'a [u8]> {
    headers.get_all(name).into_iter().flat_map(|value| value.as_bytes().split(|byte| *byte == b',')).map(<[u8]>::trim_ascii)
}

/// Some load balancers add the port.
fn parse_address(entry: &[u8]) -> Option<IpAddr> {
    let text = str::from_utf8(entry).ok()?;
    let with_port = text.parse().map(|socket: SocketAddr| socket.ip());
    with_port.or_else(|_| text.trim_matches(['[', ']']).parse()).ok().map(|address| address.to_canonical())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client(peer: &str, addresses: &[&str], schemes: &[&str]) -> Option<(String, bool)> {
        let mut headers = HeaderMap::new();
        for (name, values) in [("x-forwarded-for", addresses), ("x-forwarded-proto", schemes)] {
            for value in values {
                headers.append(name, value.parse().unwrap());
            }
        }
        let peer = Client::of_connection(peer.parse().unwrap(), Some("1.3"));
        let client = peer.of_request(&[Network::parse("10.0.0.0/24").unwrap()], &headers).ok()?;
        Some((client.address.to_string(), client.is_https))
    }

    #[test]
    fn only_the_entries_of_trusted_proxies_count() {
        for (peer, addresses, expected) in [
            ("10.0.1.1", &["192.0.2.1"][..], "10.0.1.1"),
            ("10.0.0.1", &[], "10.0.0.1"),
            ("::ffff:10.0.0.1", &["192.0.2.1"], "192.0.2.1"),
            ("10.0.0.1", &["junk, 10.0.0.9, 192.0.2.1"], "192.0.2.1"),
            ("10.0.0.1", &["192.0.2.7", "192.0.2.1:4711, 10.0.0.2"], "192.0.2.1"),
            ("10.0.0.1", &["10.0.0.3, 10.0.0.2"], "10.0.0.3"),
            ("10.0.0.1", &["[2001:db8::1]:4711"], "2001:db8::1"),
            ("10.0.0.1", &["::ffff:192.0.2.1"], "192.0.2.1"),
        ] {
            assert_eq!(client(peer, addresses, &[]).unwrap().0, expected, "{addresses:?}");
        }
        assert_eq!([&["unknown"], &[""], &["192.0.2.1,"]].map(|addresses| client("10.0.0.1", addresses, &[])), [None, None, None]);
    }

    #[test]
    fn an_unlisted_proxy_names_a_second_client() {
        let forwarded = |name: &'static str, value: &str| {
            let headers = HeaderMap::from_iter([(name.parse().unwrap(), value.parse().unwrap())]);
            let client = Client::of_connection([10, 0, 0, 1].into(), Some("1.3")).of_request(&[], &headers).unwrap();
            client.forwarded.map(|forwarded| (forwarded.addresses.map(|address| address.to_string()).join(" "), forwarded.is_https))
        };
        for (name, value, addresses, is_https) in [
            ("x-forwarded-for", "10.0.0.2, 192.0.2.1", "192.0.2.1 10.0.0.1 10.0.0.1", true),
            ("x-forwarded-for", "unknown", "0.0.0.0 10.0.0.1 10.0.0.1", true),
            ("x-real-ip", "192.0.2.1", "10.0.0.1 192.0.2.1 10.0.0.1", true),
            ("forwarded", "for=10.0.0.2, proto=http; For=\"[2001:db8::1]:80\"", "10.0.0.1 10.0.0.1 2001:db8::1", false),
            ("x-forwarded-proto", "http", "10.0.0.1 10.0.0.1 10.0.0.1", false),
        ] {
            assert_eq!(forwarded(name, value), Some((addresses.into(), is_https)), "{name}: {value}");
        }
        assert_eq!(forwarded("host", "a"), None);
    }

    #[test]
    fn a_forwarded_request_is_secure_if_every_hop_says_so() {
        let is_https = |schemes: &[&str]| client("10.0.0.1", &["192.0.2.1"], schemes).unwrap().1;
        assert_eq!(
            [&["HTTPS"][..], &["https, https"], &["https", "http"], &["http"], &[]].map(is_https),
            [true, true, false, false, false]
        );
    }
}
