//! The data directory by which a command finds its cluster.

use clap::Args;
use std::ops::Deref;
use std::path::{Path, PathBuf};

/// The environment variable that supplies `--data`.
pub const DATA_VARIABLE: &str = "HOLDFAST_DATA";

// For commands without another positional argument. The variable is not declared with clap's `env`, because it would then conflict with DIR.
#[derive(Args)]
pub struct DataDir {
    /// Any data directory or mount point of the cluster [default: $HOLDFAST_DATA]
    #[arg(value_name = "DIR", required = from_environment().is_none(), conflicts_with = "data")]
    dir: Option<PathBuf>,
    /// The same as DIR
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    #[arg(skip = from_environment().unwrap_or_default())]
    fallback: PathBuf,
}

fn from_environment() -> Option<PathBuf> {
    std::env::var_os(DATA_VARIABLE).filter(|value| !value.is_empty()).map(PathBuf::from)
}

impl Deref for DataDir {
    type Target = Path;

    fn deref(&self) -> &Path {
        self.dir.as_ref().or(self.data.as_ref()).unwrap_or(&self.fallback)
    }
}
