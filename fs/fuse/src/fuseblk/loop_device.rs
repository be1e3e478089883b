//! The block device of a `fuseblk` mount: a loop device over a memory file, which holds only the mount's `fsname`.

use nix::errno::Errno;
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::stat::{Mode, SFlag, mknod};
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::path::Path;

pub(super) const PATH_PREFIX: &str = "/dev/loop";
const CONTROL: &str = "/dev/loop-control";
/// The low numbers stay free for other programs. A container has nodes only for the devices that existed at its start.
const NUMBERS: Range<u32> = 1000..17_384;
/// One page of the largest size.
const DEVICE_BYTES: u64 = 64 << 10;

const LOOP_CONFIGURE: libc::Ioctl = 0x4C0A;
const LOOP_CTL_ADD: libc::Ioctl = 0x4C80;
const LO_FLAGS_AUTOCLEAR: u32 = 4;

/// `struct loop_config` of `<linux/loop.h>`. The unnamed fields stay zero.
#[repr(C, align(8))]
struct LoopConfig {
    fd: i32,
    before_flags: [u8; 56],
    flags: u32,
    after_flags: [u8; 240],
}

/// An attached loop device. The kernel detaches it once this value and any mount of it are gone, also after a kill.
pub(super) struct LoopDevice {
    number: u32,
    device: libc::dev_t,
    _open: File,
}

pub(super) fn open_control() -> io::Result<File> {
    File::options().read(true).write(true).open(CONTROL).map_err(|e| io::Error::new(e.kind(), format!("{CONTROL}: {e}")))
}

impl LoopDevice {
    /// It makes nodes in the working directory, because the `/dev` of a container shows no new device.
    pub fn attach(control: &File, fsname: &str) -> io::Result<Self> {
        let mut backing = File::from(memfd_create(c"holdfast", MFdFlags::MFD_CLOEXEC)?);
        backing.write_all(fsname.as_bytes())?;
        backing.set_len(DEVICE_BYTES)?;

        for number in NUMBERS.filter(|number| !Path::new(&format!("/sys/block/loop{number}/loop")).exists()) {
            match Self::attach_as(number, control, &backing) {
                // Another program has taken it first, or the kernel is still detaching it.
                Err(e) if matches!(e.raw_os_error(), Some(libc::EBUSY | libc::ENXIO)) => {}
                attached => return attached,
            }
        }
        Err(Errno::EBUSY.into())
    }

    fn attach_as(number: u32, control: &File, backing: &File) -> io::Result<Self> {
        // SAFETY: this request takes a number.
        let is_new = match Errno::result(unsafe { libc::ioctl(control.as_raw_fd(), LOOP_CTL_ADD, libc::c_ulong::from(number)) }) {
            Err(Errno::EEXIST) => false,
            added => added.map(|_| true)?,
        };
        let device = match device_of(number) {
            // Another program is still adding it.
            Err(_) if !is_new && Path::new("/sys/block").exists() => return Err(Errno::EBUSY.into()),
            found => found?,
        };

        let node = Path::new("device");
        make_node(node, device)?;
        let open = File::options().read(true).write(true).open(node);
        std::fs::remove_file(node)?;
        let open = open?;

        let config = LoopConfig { fd: backing.as_raw_fd(), before_flags: [0; 56], flags: LO_FLAGS_AUTOCLEAR, after_flags: [0; 240] };
        // SAFETY: `config` has the layout that this request reads, and outlives the call.
        Errno::result(unsafe { libc::ioctl(open.as_raw_fd(), LOOP_CONFIGURE, &raw const config) })?;
        Ok(Self { number, device, _open: open })
    }

    pub fn usual_path(&self) -> String {
        format!("{PATH_PREFIX}{}", self.number)
    }

    pub fn make_node(&self, path: &Path) -> io::Result<()> {
        make_node(path, self.device)
    }
}

fn make_node(path: &Path, device: libc::dev_t) -> io::Result<()> {
    Ok(mknod(path, SFlag::S_IFBLK, Mode::S_IRUSR | Mode::S_IWUSR, device)?)
}

/// The minor number depends on the module's `max_part`.
fn device_of(number: u32) -> io::Result<libc::dev_t> {
    let path = format!("/sys/block/loop{number}/dev");
    let text = std::fs::read_to_string(&path).map_err(|e| io::Error::new(e.kind(), format!("{path}: {e}")))?;
    let device = text.trim().split_once(':').and_then(|(major, minor)| Some(libc::makedev(major.parse().ok()?, minor.parse().ok()?)));
    device.ok_or_else(|| io::Error::other(format!("{path} holds no device number")))
}
