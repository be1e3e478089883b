//! What two processes learn about each other when they connect, and whether they may work together.
//!
//! A connection uses the highest protocol version that both sides speak. A release that does not support the cluster's format level is
//! refused, so a level also guarantees the protocol version of the release that introduced it.

use crate::Version;
use holdfast_objstore_base::level::FormatLevel;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// A numbered set of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Protocol(pub u16);

impl Protocol {
    /// The messages of release 0.8.0. Format level 9 guarantees this version.
    pub const V8: Protocol = Protocol(8);
    /// The messages of release 0.9.0. Format level 10 guarantees this version.
    pub const V9: Protocol = Protocol(9);
    pub const OLDEST: Protocol = Protocol::V8;
    pub const NEWEST: Protocol = Protocol::V9;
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
            oldest_protocol: Protocol::OLDEST,
            newest_protocol: Protocol::NEWEST,
            newest_level: FormatLevel::NEWEST.0,
            name: Version::current().name(),
        }
    }

    pub fn version(&self) -> Version<'_> {
        Version::parse(&self.name)
    }

    /// The name without the commit. JSON output and metrics have it as `release`.
    pub fn short_name(&self) -> &str {
        self.name.split_once('+').map_or(&self.name, |(name, _)| name)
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
        let Release { oldest_protocol: Protocol(oldest), newest_protocol: Protocol(newest), .. } = self;
        let name = self.version();
        if self.protocol() < self.oldest_protocol.max(Protocol::OLDEST) {
            return Err(format!(
                "release {name} speaks protocol versions {oldest} to {newest}, and release {} speaks {} to {}; upgrade the older Holdfast",
                Version::current(),
                Protocol::OLDEST.0,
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
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// Its IP address, for the operator. `None` for this process.
    pub address: Option<String>,
    /// The last field, because a later release may append to it.
    pub release: Release,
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

    /// Runs `handling` with this sender as [`Caller::current`].
    pub fn scope<F: Future>(self: Arc<Self>, handling: F) -> impl Future<Output = F::Output> {
        CALLER.scope(self, handling)
    }
}
