//! The cluster's configuration: its map, disks, codes, policies and S3 keys.

pub(crate) mod access_keys;
pub(crate) mod cluster;
pub(crate) mod codes;
pub mod disks;
pub(crate) mod outage;
pub(crate) mod repair_share;
pub(crate) mod s3_settings;
pub mod topology;
