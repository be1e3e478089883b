//! The arguments of `holdfast oidc`.

use clap::Subcommand;
use std::path::PathBuf;

#[derive(Subcommand)]
pub enum Oidc {
    /// Check a file for --oidc-file, and fetch the keys of its providers. It needs no cluster
    #[command(after_help = "Example:\n  holdfast oidc check oidc.toml --token-file id.jwt")]
    Check {
        /// The providers and roles
        file: PathBuf,
        /// Verify this token, or - for standard input. Print its claims, and why each role matches or fails. Exits with 1 if none matches
        #[arg(long, value_name = "FILE")]
        token_file: Option<PathBuf>,
    },
}
