//! A mount's new process takes over from the session of the previous one. `docs/design/kernel.md` describes the steps.

use crate::Use;
use crate::locks::Lock;
use holdfast_objstore_proto::meta::Attr;
use holdfast_objstore_proto::{InodeId, SessionId};
use serde::{Deserialize, Serialize};

/// The inodes that one takeover may name. Their attributes fit one message.
pub const INODES_MAX: usize = 1 << 16;

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Takeover {
    /// A session of the same owner and bucket, whose process has ended.
    pub predecessor: SessionId,
    pub locks: Vec<Lock>,
    /// The inodes that the kernel may still cache. The use applies only if this leader does not know the predecessor's delegations.
    pub inodes: Vec<(InodeId, Use)>,
    /// The inodes whose writes the predecessor may have lost.
    pub lost: Vec<InodeId>,
}

/// The delegations that the new session now has, with their stamps and with attributes as for `Meta::acquire`.
pub type Inherited = Vec<(Attr, u64, Use)>;
