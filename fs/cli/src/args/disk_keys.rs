//! The flags of encryption at rest.

use clap::Args;
use holdfast_fs_daemon::settings::DiskKeyOptions;
use std::path::{PathBuf, absolute};

#[derive(Args)]
#[command(next_help_heading = "Encryption at rest")]
pub struct DiskKeyFlags {
    /// Unlock encrypted directories and encrypt new ones with the key in this file, as `openssl rand -hex 32` writes it. They need ext4
    /// with the feature `encrypt`
    #[arg(long, value_name = "FILE")]
    disk_key_file: Option<PathBuf>,
    /// The previous key. A startup replaces it with --disk-key-file, without rewriting data
    #[arg(long, value_name = "FILE", requires = "disk_key_file")]
    disk_old_key_file: Option<PathBuf>,
}

impl DiskKeyFlags {
    /// A background process leaves its working directory, so the paths become absolute.
    pub fn options(self) -> std::io::Result<DiskKeyOptions> {
        Ok(DiskKeyOptions {
            key_file: self.disk_key_file.map(absolute).transpose()?,
            old_key_file: self.disk_old_key_file.map(absolute).transpose()?,
        })
    }
}
