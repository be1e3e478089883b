//! The flags of an external S3 store.

use super::outage_timeout;
use clap::Args;
use holdfast_fs_daemon::settings::{Location, StoreOptions, parse_endpoint};
use std::path::PathBuf;
use std::time::Duration;

#[derive(Args)]
#[command(next_help_heading = "Data on an S3 store")]
pub struct StoreFlags {
    /// Keep file data below this prefix instead of on OSDs. The bucket must exist. `holdfast mount` learns it from the cluster
    #[arg(long, value_name = "s3://BUCKET/PREFIX")]
    store: Option<Location>,
    /// The store's server, such as http://127.0.0.1:9100 [default: AWS_ENDPOINT_URL or Amazon S3; for `mount`, a node's endpoint]
    #[arg(long, value_name = "URL", value_parser = parse_endpoint)]
    store_endpoint: Option<String>,
    /// An AWS credentials file with the store's keys in the profile [default]. Without it, the standard AWS settings apply
    #[arg(long, value_name = "FILE")]
    store_credentials: Option<PathBuf>,
    /// Encrypt the store with the key in this file, as `openssl rand -hex 32` writes it. Every node and mount needs it from the start
    #[arg(long, value_name = "FILE")]
    store_key_file: Option<PathBuf>,
    /// The previous key. `holdfast up` replaces it with --store-key-file, without rewriting data
    #[arg(long, value_name = "FILE")]
    store_old_key_file: Option<PathBuf>,
    /// Like --outage-timeout for the store alone, but mounts also drop their unsynced data at this limit. From 3s to 24h
    #[arg(long, value_name = "DURATION", value_parser = outage_timeout)]
    store_timeout: Option<Duration>,
}

impl StoreFlags {
    pub fn options(self) -> StoreOptions {
        StoreOptions {
            location: self.store,
            endpoint: self.store_endpoint,
            credentials: self.store_credentials,
            key_file: self.store_key_file,
            old_key_file: self.store_old_key_file,
            timeout: self.store_timeout,
        }
    }
}
