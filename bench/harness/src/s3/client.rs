//! A minimal blocking S3 client, which leaves the CPU to a server on the same machine.
//!
//! It keeps one connection, hashes each payload once, and never retries. Keys must need no percent-encoding.

use super::{Address, response};
use crate::date;
use anyhow::{Context, ensure};
use hmac::{Hmac, KeyInit, Mac};
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_base::real::random_bytes;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use sha2::{Digest, Sha256};
use std::io::{self, BufReader, IoSlice, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(60);
const EMPTY_SHA256: &str = "e3b0c44298fc1c149afbf4c8996fb92427ae41e4649b934ca495991b7852b855";
/// A GET compares this many bytes at each end of the object.
const CHECKED_BYTES: usize = 4096;

pub struct Keys {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
}

pub struct Endpoint {
    pub name: String,
    pub address: Address,
    pub region: String,
    pub keys: Keys,
    /// The server's processes on this machine, if known.
    pub pids: Vec<u32>,
}

pub struct Payload {
    bytes: Vec<u8>,
    sha256: String,
}

impl Payload {
    pub fn random(length: usize) -> Payload {
        let mut bytes = vec![0; length];
        random_bytes(&mut bytes);
        Payload { sha256: hex(&Sha256::digest(&bytes)), bytes }
    }

    pub fn unsigned(self) -> Payload {
        Payload { sha256: "UNSIGNED-PAYLOAD".into(), ..self }
    }
}

trait Stream: Read + Write + Send {}
impl<T: Read + Write + Send> Stream for T {}

pub struct Client<'a> {
    endpoint: &'a Endpoint,
    stream: Option<BufReader<Box<dyn Stream>>>,
    /// The credential scope, which changes daily, and its signing key.
    signing: (String, Vec<u8>),
    body: Vec<u8>,
}

impl Client<'_> {
    pub fn connect(endpoint: &Endpoint) -> anyhow::Result<Client<'_>> {
        Ok(Client { endpoint, stream: Some(open(&endpoint.address)?), signing: Default::default(), body: Vec::new() })
    }

    pub fn put(&mut self, key: &str, payload: &Payload) -> anyhow::Result<()> {
        self.request("PUT", key, "", Some(payload))
    }

    pub fn get(&mut self, key: &str, expected: &Payload) -> anyhow::Result<()> {
        self.request("GET", key, "", None)?;
        let (got, want) = (&self.body, &expected.bytes);
        let edge = CHECKED_BYTES.min(want.len());
        let same = got.len() == want.len() && got.starts_with(&want[..edge]) && got.ends_with(&want[want.len() - edge..]);
        ensure!(same, "GET {key} returned other bytes than were stored");
        Ok(())
    }

    pub fn delete(&mut self, key: &str) -> anyhow::Result<()> {
        self.request("DELETE", key, "", None)
    }

    /// Counts the keys on the first page.
    pub fn list(&mut self, prefix: &str, keys_max: u64) -> anyhow::Result<u64> {
        self.request("GET", "", &format!("list-type=2&max-keys={keys_max}&prefix={}", prefix.replace('/', "%2F")), None)?;
        let text = std::str::from_utf8(&self.body).ok().filter(|text| text.contains("<ListBucketResult"));
        Ok(text.context("the reply is not an S3 listing")?.matches("<Key>").count() as u64)
    }

    fn request(&mut self, method: &str, key: &str, query: &str, payload: Option<&Payload>) -> anyhow::Result<()> {
        let path = format!("/{}{}{key}", self.endpoint.address.bucket, if key.is_empty() { "" } else { "/" });
        let (bytes, sha256) = payload.map_or((&[][..], EMPTY_SHA256), |payload| (&payload.bytes[..], payload.sha256.as_str()));
        let headers = self.sign(&format!("{method}\n{path}\n{query}"), sha256);
        let mark = if query.is_empty() { "" } else { "?" };
        let head = format!("{method} {path}{mark}{query} HTTP/1.1\r\n{headers}content-length:{}\r\n\r\n", bytes.len());
        let mut stream = self.stream.take().map_or_else(|| open(&self.endpoint.address), Ok)?;
        let sent = send(stream.get_mut(), &mut [IoSlice::new(head.as_bytes()), IoSlice::new(bytes)]);
        // A server that refuses an upload may close early. Its reply says more than the write error.
        let response = response::parse(&mut stream, &mut self.body).with_context(|| format!("{method} {path}"))?;
        ensure!(response.status / 100 == 2, "{method} {path}: {} {}", response.status, self.error());
        self.stream = response.keep_alive.then_some(stream);
        Ok(sent?)
    }

    /// The code and message of an error reply. Its other elements may repeat the session token.
    fn error(&self) -> String {
        let text = String::from_utf8_lossy(&self.body);
        let element = |tag: &str| text.split_once(tag)?.1.split('<').next();
        format!("{:.300}", ["<Code>", "<Message>"].into_iter().filter_map(element).collect::<Vec<_>>().join(": "))
    }

    /// The header lines of Signature Version 4. `request` is the method, path and sorted query, on three lines.
    fn sign(&mut self, request: &str, sha256: &str) -> String {
        let Endpoint { address, region, keys, .. } = self.endpoint;
        let time = date::now().replace(['-', ':'], "");
        let scope = format!("{}/{region}/s3/aws4_request", &time[..8]);
        if self.signing.0 != scope {
            let key = scope.split('/').fold(format!("AWS4{}", keys.secret_key).into_bytes(), |key, part| hmac(&key, part));
            self.signing = (scope.clone(), key);
        }
        let mut names = String::from("host;x-amz-content-sha256;x-amz-date");
        let mut headers = format!("host:{}\nx-amz-content-sha256:{sha256}\nx-amz-date:{time}\n", address.authority);
        if let Some(token) = &keys.session_token {
            names += ";x-amz-security-token";
            headers += &format!("x-amz-security-token:{token}\n");
        }
        let digest = hex(&Sha256::digest(format!("{request}\n{headers}\n{names}\n{sha256}")));
        let signature = hex(&hmac(&self.signing.1, &format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{digest}")));
        let fields = format!("Credential={}/{scope}, SignedHeaders={names}, Signature={signature}", keys.access_key);
        format!("{}authorization:AWS4-HMAC-SHA256 {fields}\r\n", headers.replace('\n', "\r\n"))
    }
}

fn hmac(key: &[u8], text: &str) -> Vec<u8> {
    Hmac::<Sha256>::new_from_slice(key).expect("HMAC takes keys of any length").chain_update(text).finalize().into_bytes().to_vec()
}

fn send(stream: &mut impl Write, mut parts: &mut [IoSlice<'_>]) -> io::Result<()> {
    while !parts.is_empty() {
        match stream.write_vectored(parts) {
            Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
            Ok(bytes) => IoSlice::advance_slices(&mut parts, bytes),
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    stream.flush()
}

fn open(address: &Address) -> anyhow::Result<BufReader<Box<dyn Stream>>> {
    let failed = || format!("cannot connect to {}", address.authority);
    let mut connected = Err(io::ErrorKind::AddrNotAvailable.into());
    for candidate in (address.host.as_str(), address.port).to_socket_addrs().with_context(failed)? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&candidate, TIMEOUT));
    }
    let mut socket = connected.with_context(failed)?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(TIMEOUT))?;
    socket.set_write_timeout(Some(TIMEOUT))?;
    if !address.tls {
        return Ok(BufReader::new(Box::new(socket)));
    }
    let mut connection = ClientConnection::new(tls_config(), address.host.clone().try_into()?)?;
    connection.complete_io(&mut socket).with_context(failed)?;
    Ok(BufReader::new(Box::new(StreamOwned::new(connection, socket))))
}

/// Trusts the system's authorities, or those in SSL_CERT_FILE.
fn tls_config() -> Arc<ClientConfig> {
    static CONFIG: OnceLock<Arc<ClientConfig>> = OnceLock::new();
    let build = || {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        let builder = ClientConfig::builder_with_provider(Arc::new(holdfast_objstore_base::tls::provider()));
        let builder = builder.with_safe_default_protocol_versions().expect("the provider supports the default versions");
        Arc::new(builder.with_root_certificates(roots).with_no_client_auth())
    };
    CONFIG.get_or_init(build).clone()
}
