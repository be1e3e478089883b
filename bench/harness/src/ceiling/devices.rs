//! Block devices that a benchmark overwrites. They are left blank, so that `holdfast up` or another run accepts them.

use anyhow::Context;
use holdfast_objstore_base::units::MIB;
use std::fs::File;
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// io_uring closes the files of an ended process asynchronously.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);

pub struct Borrowed<'a> {
    devices: &'a [PathBuf],
    /// Exclusive opens, which keep mounts and clusters off the devices while fio writes to them.
    claims: Vec<File>,
}

impl Borrowed<'_> {
    pub fn claim(devices: &[PathBuf]) -> anyhow::Result<Borrowed<'_>> {
        let claims = devices.iter().map(|device| open(device).with_context(|| format!("cannot open {}", device.display())));
        Ok(Borrowed { devices, claims: claims.collect::<anyhow::Result<_>>()? })
    }

    /// Hands the devices to the temporary cluster. fio's random bytes could look like the signature of a filesystem.
    pub fn release(&mut self) -> io::Result<()> {
        self.claims.drain(..).try_for_each(blank)
    }
}

impl Drop for Borrowed<'_> {
    fn drop(&mut self) {
        self.claims.clear();
        let start = Instant::now();
        for device in self.devices {
            while let Err(error) = open(device).and_then(blank) {
                if error.kind() != io::ErrorKind::ResourceBusy || start.elapsed() > RELEASE_TIMEOUT {
                    eprintln!("cannot erase the temporary cluster from {}: {error}", device.display());
                    break;
                }
                std::thread::sleep(Duration::from_millis(50));
            }
        }
    }
}

fn open(device: &Path) -> io::Result<File> {
    File::options().write(true).custom_flags(libc::O_EXCL).open(device)
}

fn blank(mut device: File) -> io::Result<()> {
    for offset in [0, device.seek(SeekFrom::End(-(MIB as i64)))?] {
        device.write_all_at(&vec![0; MIB as usize], offset)?;
    }
    device.sync_all()
}
