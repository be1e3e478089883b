//! The names by which the cluster recognises the buckets and tokens of the Kubernetes driver.
//!
//! Release 0.3.0 used the same names, so what it left behind is recognised too, at any format level.

use crate::cluster::TokenEntry;

/// Ends the name of a deleted volume's bucket. Such a bucket also has a snapshot of the driver.
pub const DELETED_SUFFIX: &str = ".deleted";
/// Starts the names of the snapshots that the driver takes.
pub const SNAPSHOT_PREFIX: &str = "csi-";
/// Starts the name of every token that a node plugin creates.
pub const MOUNT_TOKEN_PREFIX: &str = "csi:";

/// Whether the name is `csi:INSTANCE:DIGEST:NODE`, with 16 and 32 hexadecimal digits.
pub fn is_mount_token_name(name: &str) -> bool {
    let mut parts = name.strip_prefix(MOUNT_TOKEN_PREFIX).unwrap_or_default().splitn(3, ':');
    let mut is_hex = |digits| parts.next().is_some_and(|part| part.len() == digits && part.bytes().all(|byte| byte.is_ascii_hexdigit()));
    is_hex(16) && is_hex(32) && parts.next().is_some()
}

/// Whether a node plugin created the token for one mount.
pub fn is_mount_token(token: &TokenEntry) -> bool {
    token.scope().is_some() && is_mount_token_name(&token.name)
}
