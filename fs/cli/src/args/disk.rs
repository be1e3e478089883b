//! The arguments of `holdfast disk`.

use super::values::duration_with_unit;
use super::{DATA_VARIABLE, DataDir, Of, Removal, observe};
use clap::Subcommand;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Subcommand)]
pub enum AdminOsd {
    /// Rebuild an OSD from the others. Without NEWDIR, this erases its current contents
    #[command(after_help = "Examples:\n  holdfast disk replace 2 --data ./data\n  holdfast disk replace 2 /mnt/newdisk --data ./data")]
    Replace {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        /// An empty or missing directory, or a data directory of this cluster. In a cluster on block devices: a device, which is
        /// formatted [default: erase and reuse the current location]
        #[arg(value_name = "NEWDIR|DEVICE")]
        dir: Option<PathBuf>,
        /// Erase the OSD or format the device without asking. A device with a filesystem or other recognised content is still refused
        #[arg(long, visible_alias = "yes")]
        format_devices: bool,
        /// Only report what would be erased
        #[arg(long)]
        dry_run: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Add an OSD in a directory or on a block device. A device is formatted, which destroys its contents
    #[command(after_help = "Example:\n  holdfast disk add /mnt/disk7 --data ./data")]
    Add {
        /// An empty or missing directory, or a data directory of this cluster. In a cluster on block devices: a device
        #[arg(value_name = "NEWDIR|DEVICE")]
        dir: PathBuf,
        /// Format the device without asking. This destroys its contents. A device with a filesystem or other recognised content is still
        /// refused
        #[arg(long, visible_alias = "yes")]
        format_devices: bool,
        /// Only report what would be erased
        #[arg(long)]
        dry_run: bool,
        /// Any data directory or mount point of the cluster [default: found on this host]
        #[arg(long, value_name = "DIR", env = DATA_VARIABLE, hide_env_values = true)]
        data: Option<PathBuf>,
    },
    /// Set the device class of OSDs, in place of the detected one
    #[command(after_help = "Example:\n  holdfast disk set 4 5 --class hdd --data ./data")]
    Set {
        /// OSDs from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", required = true, value_delimiter = ',', value_parser = observe::osd_number)]
        osds: Vec<u16>,
        /// `auto` returns to the detected class
        #[arg(long, value_name = "CLASS", ignore_case = true, value_parser = ["hdd", "ssd", "nvme", "auto"])]
        class: String,
        /// Do not ask for confirmation if a bucket would lose its class or its fast class
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Move all shards off an OSD, so that it can be removed
    #[command(after_help = "Example:\n  holdfast disk drain 2 --data ./data")]
    Drain {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        /// Stop draining and return the OSD to service
        #[arg(long)]
        cancel: bool,
        /// Do not ask for confirmation if a bucket would lose its class or its fast class
        #[arg(long)]
        yes: bool,
        #[command(flatten)]
        of: Of,
    },
    /// Permanently remove a drained OSD from the cluster
    #[command(after_help = "Example:\n  holdfast disk remove 2 --data ./data")]
    Remove {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        #[command(flatten)]
        removal: Removal,
        #[command(flatten)]
        of: Of,
    },
    /// Close an OSD so that its disk can be unmounted, unless data would become unavailable
    #[command(after_help = "Example:\n  holdfast disk offline 2 --for 2h --data ./data")]
    Offline {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        /// How long the rebuild of its shards waits, at most 7d
        #[arg(long = "for", value_name = "DURATION", default_value = "4h", value_parser = duration_with_unit)]
        lasts: Duration,
        #[command(flatten)]
        of: Of,
    },
    /// Return an offline OSD to service
    #[command(after_help = "Example:\n  holdfast disk online 2 --data ./data")]
    Online {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        #[command(flatten)]
        of: Of,
    },
    /// Reset the error counts of an OSD
    #[command(after_help = "Example:\n  holdfast disk clear 2 --data ./data")]
    Clear {
        /// An OSD from `holdfast disk list`, as 4 or osd.4
        #[arg(value_name = "N", value_parser = observe::osd_number)]
        osd: u16,
        #[command(flatten)]
        of: Of,
    },
    /// Unlock the encrypted directories of a stopped node, until their filesystems are unmounted
    #[command(after_help = "Example:\n  holdfast disk unlock /mnt/disk1/holdfast --disk-key-file disk.key")]
    Unlock {
        /// Directories of data, backups or a cache. One data directory leads to the node's others
        #[arg(value_name = "DIR", required = true)]
        dirs: Vec<PathBuf>,
        /// The key of `holdfast up`
        #[arg(long, value_name = "FILE")]
        disk_key_file: PathBuf,
        /// The previous key, during a key change
        #[arg(long, value_name = "FILE")]
        disk_old_key_file: Option<PathBuf>,
    },
    /// Create an empty encrypted directory, into which the plain directory of a stopped node can be copied
    #[command(after_help = "Example:\n  holdfast disk encrypt /mnt/ssd/holdfast.new --disk-key-file disk.key")]
    Encrypt {
        /// An empty or missing directory
        dir: PathBuf,
        /// The key of `holdfast up`
        #[arg(long, value_name = "FILE")]
        disk_key_file: PathBuf,
    },
    /// List OSDs with their states, drives and error counts
    #[command(after_help = "Example:\n  holdfast disk list --data ./data")]
    List {
        #[command(flatten)]
        data: DataDir,
        /// Print JSON
        #[arg(long)]
        json: bool,
    },
}
