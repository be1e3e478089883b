//! The flags of the S3 gateway.

use super::duration::{Period, in_words, period};
use super::settings::domain;
use super::values::address;
use crate::prompt::Asking;
use clap::Args;
use holdfast_fs_daemon::settings::{GatewayOptions, Network};
use std::net::SocketAddr;
use std::path::PathBuf;

#[derive(Args)]
#[command(next_help_heading = "S3 gateway")]
pub struct GatewayFlags {
    /// Serve the browser console on a second port. A port alone listens on 127.0.0.1. Sign-in needs HTTPS or localhost
    #[arg(long, value_name = "[ADDRESS:]PORT", requires = "s3", value_parser = address)]
    console: Option<SocketAddr>,
    /// Let people and programs sign in with OpenID Connect, by the providers and roles in this TOML file. Changes to the file take effect
    /// without a restart
    #[arg(long, value_name = "FILE", requires = "s3")]
    oidc_file: Option<PathBuf>,
    /// Serve HTTPS with this PEM certificate chain. Changes to the file take effect without a restart
    #[arg(long, value_name = "FILE", requires_all = ["s3", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// The certificate's private key, in PEM format without a passphrase
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
    /// Append a line of JSON to this file for every S3 request
    #[arg(long, value_name = "FILE", requires = "s3")]
    access_log: Option<PathBuf>,
    /// Threads that serve S3 connections [default: one per core, and at most one per 64M of --memory]
    #[arg(long, value_name = "N", requires = "s3", value_parser = clap::value_parser!(u16).range(1..=1024))]
    s3_threads: Option<u16>,
    /// Also serve each bucket at the host name BUCKET.DOMAIN. Repeat the flag or use commas
    #[arg(long, value_name = "DOMAIN", requires = "s3", value_delimiter = ',', value_parser = domain)]
    s3_domain: Vec<String>,
    /// Take the client's address and scheme from the X-Forwarded headers of this proxy, an IP address or range. Repeat the flag or use commas
    #[arg(long, value_name = "ADDRESS", requires = "s3", value_delimiter = ',', value_parser = proxy)]
    s3_trusted_proxy: Vec<Network>,
    /// Abort multipart uploads that have received no part for this long, such as 7d [default: never]
    #[arg(long, value_name = "DURATION", requires = "s3", value_parser = period)]
    s3_upload_expiry: Option<Period>,
}

impl GatewayFlags {
    pub fn options(self, asking: Asking) -> anyhow::Result<GatewayOptions> {
        let upload_expiry = self.s3_upload_expiry.map(|expiry| asking.duration("--s3-upload-expiry", expiry)).transpose()?;
        if let Some(expiry) = upload_expiry {
            eprintln!("multipart uploads are aborted after {} without a new part", in_words(expiry));
        }
        Ok(GatewayOptions {
            tls: self.tls_cert.zip(self.tls_key),
            access_log: self.access_log,
            threads: self.s3_threads,
            domains: self.s3_domain,
            trusted_proxies: self.s3_trusted_proxy,
            upload_expiry,
            console: self.console,
            oidc_file: self.oidc_file,
        })
    }
}

fn proxy(text: &str) -> Result<Network, String> {
    match Network::parse(text.trim()) {
        None => Err("write an IP address or range without a port, such as 10.0.0.5 or 10.0.0.0/24".into()),
        Some(network) if network.is_everything() => Err("every client could then choose its own address; name only the proxies".into()),
        Some(network) => Ok(network),
    }
}
