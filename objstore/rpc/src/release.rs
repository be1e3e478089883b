//! What two processes learn about each other when they connect, and whether they may work together.
//!
//! A connection uses the highest protocol version that both sides speak. A release that does not support the cluster's format level is
//! refused, so a level also guarantees the protocol version of the release that introduced it.

use holdfast_objstore_base::level::FormatLevel;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A numbered set of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Protocol(pub u16);

impl Protocol {
    /// The messages of release `1b00535`.
    pub const V1: Protocol = Protocol(1);
    /// Format level 3 guarantees this version.
    pub const V2: Protocol = Protocol(2);
    pub const NEWEST: Protocol = Protocol::V2;
}

/// A build of Holdfast, as it introduces itself. A later release may append fields, which this one ignores.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Release {
    pub oldest_protocol: Protocol,
    pub newest_protocol: Protocol,
    pub newest_level: u32,
    pub name: String,
}

impl Release {
    pub fn current() -> Release {
        Release {
            oldest_protocol: Protocol::V1,
            newest_protocol: Protocol::NEWEST,
            newest_level: FormatLevel::NEWEST.0,
            name: env!("CARGO_PKG_VERSION").into(),
        }
    }

    /// The only release that has a network protocol and does not introduce itself.
    pub fn first_networked() -> Release {
        Release { oldest_protocol: Protocol::V1, newest_protocol: Protocol::V1, newest_level: FormatLevel::V2.0, name: "1b00535".into() }
    }

    /// The version of a connection between this build and the release.
    pub fn protocol(&self) -> Protocol {
        self.newest_protocol.min(Protocol::NEWEST)
    }

    pub fn supports(&self, level: FormatLevel) -> bool {
        self.newest_level >= level.0
    }

    /// Why this build cannot work with the release in a cluster at `level`.
    pub(crate) fn check(&self, level: FormatLevel) -> Result<(), String> {
        let Release { oldest_protocol: Protocol(oldest), newest_protocol: Protocol(newest), name, .. } = self;
        if self.protocol() < self.oldest_protocol.max(Protocol::V1) {
            return Err(format!(
                "release {name} speaks protocol versions {oldest} to {newest}, and release {} speaks {} to {}; upgrade the older Holdfast",
                env!("CARGO_PKG_VERSION"),
                Protocol::V1.0,
                Protocol::NEWEST.0
            ));
        }
        if !self.supports(level) {
            return Err(format!(
                "the cluster is at format level {level}, which release {name} does not support; install a newer version of Holdfast"
            ));
        }
        Ok(())
    }
}

/// The process that sent a request. Mounts may share a token, so a [`Peer`](crate::Peer) does not tell them apart.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Caller {
    pub release: Release,
    /// Its IP address, for the operator. `None` for this process.
    pub address: Option<String>,
}

tokio::task_local! {
    static CALLER: Arc<Caller>;
}

impl Caller {
    /// The sender of the request that this task handles. Outside a [`Handler`](crate::Handler), and in tasks that it spawns: this process.
    pub fn current() -> Arc<Caller> {
        CALLER.try_with(Arc::clone).unwrap_or_else(|_| Caller::local())
    }

    /// This process.
    pub fn local() -> Arc<Caller> {
        Arc::new(Caller { release: Release::current(), address: None })
    }

    pub(crate) fn scope<F: Future>(self: Arc<Self>, handling: F) -> impl Future<Output = F::Output> {
        CALLER.scope(self, handling)
    }
}
