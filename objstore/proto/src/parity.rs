//! Parity that storage nodes compute, so that it does not cross a client's link. `docs/dev/formats/shards.md` has the protocol.

use crate::OsdId;
use crate::shard::ShardHead;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// The mount option `parity`: who supplies the bytes of the parity shards.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Parity {
    /// The client measures both ways, and uses the faster one.
    #[default]
    Auto,
    Client,
    /// The client still sends a shard that a node declines.
    Nodes,
}

impl std::str::FromStr for Parity {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "auto" => Ok(Self::Auto),
            "client" => Ok(Self::Client),
            "nodes" => Ok(Self::Nodes),
            _ => Err("write auto, client or nodes"),
        }
    }
}

/// A put without its bytes. The home obtains them, and stores them only if they match `crcs`.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct ParityPut {
    pub head: ShardHead,
    pub crcs: Arc<[u32]>,
    pub from: ParitySource,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ParitySource {
    /// The homes of the data shards, in order. The receiving node encodes the stripe, and keeps the other parity shards for their homes.
    Data(Vec<OsdId>),
    /// The parity home whose node encodes.
    Encoder(OsdId),
}
