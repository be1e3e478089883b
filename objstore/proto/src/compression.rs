//! The cluster's setting for the compression of shards. It is part of the [topology](crate::topology).

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Compression {
    /// It has never been on.
    #[default]
    Never,
    Zstd,
    /// It has been on. Copies and repair still compress, because their sources may not fit otherwise.
    Off,
}

impl Compression {
    /// The setting after an operator has turned it on or off.
    pub fn turned(self, is_on: bool) -> Compression {
        match self {
            _ if is_on => Compression::Zstd,
            Compression::Never => Compression::Never,
            Compression::Zstd | Compression::Off => Compression::Off,
        }
    }

    /// The value of `--compress`.
    pub fn name(self) -> &'static str {
        if self == Compression::Zstd { "zstd" } else { "off" }
    }
}
