//! The S3 door: HTTP in, `Objects` + `Meta` out.
//!
//! What always holds: a request is authenticated before its body is looked at; a body is streamed once, through
//! checksums into stripes, and never held whole; a PUT is acknowledged when its bytes and the name that reaches them are
//! durable; a name is swapped by one commit, in which conditions are checked.
//! What it leaves out: names, trees and extent maps (metadata's), shards (the object cluster's).
//! The request parser and SigV4 are s3s's; every operation behind them is ours.

mod access;
mod access_log;
mod acl;
mod algorithm;
mod auth;
mod characters;
mod conditions;
mod cors;
mod deleted_volume;
mod deliver;
mod directories;
mod door;
mod encryption;
mod error;
mod etag;
pub mod events;
mod expiry;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
pub mod granted;
mod http;
mod info;
mod ingest;
mod lifecycle;
mod link;
mod load;
mod lock;
mod messages;
mod metrics;
mod network;
mod operator;
mod ops;
pub mod overview;
mod ownership;
mod part_sums;
mod policy;
mod portable;
mod public_access;
mod refusals;
mod serve;
mod service;
mod settings;
mod signed;
mod stripes;
mod sts;
mod sums;
mod tags;
#[cfg(test)]
mod tests;
mod transfers;
mod version;
mod versioning;
mod waiting;
mod xml;

pub use access_log::AccessLog;
pub use auth::{KeyRecord, KeyStore, Keys, RootKey};
pub use door::{Config, Door, request};
pub use http::console::{Console, ConsoleCall};
pub use link::link_policy;
pub use metrics::Metrics;
pub use network::Network;
pub use operator::OperatorSettings;
pub use policy::minio::translate as minio_policy;
pub use policy::{Json as PolicyJson, identity, renamed_policy};
pub use portable::{BucketSettings, SettingChange, rules_keeping_versions};
pub use public_access::private_attributes;
pub use serve::{Server, ServerOptions, bind};
pub use sts::token::is_temporary_id;
pub use sts::web_identity::{Loan, Roles, SignInRefusal, SignedIn, Standing};
