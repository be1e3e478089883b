//! An emulated device: a loop device on a file that `holdfast bench serve` delays.
//!
//! Reads and writes share one budget. The bytes are in memory, so the machine's disk adds no limit.

use crate::limits::Limits;
use crate::options::Common;
use crate::place::Scratch;
use crate::process::{PATIENCE, Server, Stop};
use anyhow::{Context, ensure};
use holdfast_objstore_base::units::{GIB, MIB};
use std::fs::File;
use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

const MEMORY: &str = "/dev/shm";

pub struct Volume {
    pub device: PathBuf,
    pub bytes: u64,
    /// The directory with its bytes and its counters.
    pub backing: PathBuf,
    rotational: Option<Rotational>,
    // Fields drop in order: the filesystem, the loop device, its server, and the server's directories.
    filesystem: Scratch,
    _attached: File,
    _server: Server,
    _scratch: [Scratch; 2],
}

/// Makes a loop device appear as a hard disk. The flag can outlive the device's use, so it is restored.
struct Rotational {
    flag: PathBuf,
    before: Vec<u8>,
}

impl Rotational {
    fn mark(device: &Path) -> Option<Rotational> {
        let flag = Path::new("/sys/block").join(device.file_name()?).join("queue/rotational");
        let before = std::fs::read(&flag).ok()?;
        std::fs::write(&flag, "1").ok()?;
        Some(Rotational { flag, before })
    }
}

impl Drop for Rotational {
    fn drop(&mut self) {
        let _ = std::fs::write(&self.flag, &self.before);
    }
}

impl Volume {
    pub fn is_rotational(&self) -> bool {
        self.rotational.is_some()
    }

    /// The most bytes that each of `count` volumes can have.
    pub fn memory_for_each(count: u64) -> anyhow::Result<u64> {
        let available = crate::machine::free_bytes(Path::new(MEMORY))?.min(crate::machine::memory_bytes() / 2);
        let needed = GIB.max(count * GIB / 2);
        ensure!(available >= needed, "--volume needs {} MiB free in {MEMORY}, and twice that much memory", needed / MIB);
        Ok(available / count)
    }

    /// Creates a volume of `wanted` bytes, or less if that exceeds `available`. Its mount points are in `dir`.
    pub fn create(dir: &Path, limits: Limits, wanted: u64, available: u64, common: &Common) -> anyhow::Result<Volume> {
        // SAFETY: geteuid has no preconditions.
        ensure!(unsafe { libc::geteuid() } == 0, "--volume needs root, because it creates a loop device");

        let (filesystem, served, memory) = (Scratch::make(dir)?, Scratch::make(dir)?, Scratch::make(Path::new(MEMORY))?);
        let bytes = wanted.max(4 * GIB).min(available) / MIB * MIB;
        let mut disk = File::create(memory.path.join("disk"))?;
        // In a virtual machine, touching memory for the first time can be slower than the volume.
        let zeros = vec![0; MIB as usize];
        for _ in 0..wanted.min(bytes) / MIB {
            common.stop.check()?;
            disk.write_all(&zeros)?;
        }
        disk.set_len(bytes)?;

        let point = served.dir("volume")?;
        let mut serve = Command::new(&common.binary);
        serve.args(["bench", "serve", &format!("--volume={limits}")]).args([&memory.path, &point]);
        let server = Server::start(&mut serve, &served.path.join("log"), &common.stop)?;
        crate::pressure::count_as_own(server.pid());

        let device = PathBuf::from(run("losetup --find --show --direct-io=on", &[&point.join("disk")])?.trim());
        let attached = File::open(&device);
        // The kernel defers the detach until the last close, so the device goes away with its last user.
        run("losetup --detach", &[&device])?;
        let (attached, backing) = (attached?, memory.path.clone());

        let rotational = if limits.seeks() { Rotational::mark(&device) } else { None };
        Ok(Volume { device, bytes, backing, rotational, filesystem, _attached: attached, _server: server, _scratch: [served, memory] })
    }

    /// Formats the volume with ext4 and returns its mount point.
    pub fn mount(&self) -> anyhow::Result<PathBuf> {
        let point = self.filesystem.dir("ext4")?;
        // Lazy initialisation would use the budget during the measurements.
        // With one flex group, files start at the front, where the memory has been touched.
        run("mkfs.ext4 -q -F -m 0 -N 8192 -G 4096 -J size=32 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0", &[&self.device])?;
        run("mount -t ext4", &[&self.device, &point])?;
        Ok(point)
    }
}

/// These commands are not interrupted, because a half-done one could not be undone.
fn run(words: &str, paths: &[&Path]) -> anyhow::Result<String> {
    let mut words = words.split(' ');
    let mut command = Command::new(words.next().context("no program")?);
    command.env("PATH", std::env::var("PATH").unwrap_or("/usr/bin".into()) + ":/usr/sbin:/sbin");
    Stop::default().run(command.args(words).args(paths), PATIENCE)
}
