//! Writes notifications from threads that share no descriptors with the process.
//!
//! A notification can wait, unkillably, for a page or directory lock that an unanswered request holds. If the process ends meanwhile,
//! such a thread lives until the next process has answered that request. With the shared table, it would keep the ports and the
//! directory locks that the next process needs.

use crate::dev::DevFd;
use crate::sleeper::Sleeper;
use parking_lot::Mutex;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd, RawFd};
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};

/// Its threads end when it is dropped, and only then let go of the device.
pub(crate) struct Isolated {
    pub device: Arc<DevFd>,
    idle: Mutex<Vec<Writer>>,
}

struct Writer {
    messages: SyncSender<(Vec<u8>, Sleeper)>,
    results: Receiver<io::Result<()>>,
}

impl Isolated {
    pub fn new(device: Arc<DevFd>) -> Self {
        Self { device, idle: Mutex::default() }
    }

    /// Blocks, but can be killed.
    pub fn write(&self, message: Vec<u8>, sleeper: Sleeper) -> io::Result<()> {
        let idle = self.idle.lock().pop();
        let writer = idle.map_or_else(|| Writer::start(self.device.as_raw_fd()), Ok)?;
        writer.messages.send((message, sleeper)).map_err(io::Error::other)?;
        let result = writer.results.recv().map_err(io::Error::other)?;
        self.idle.lock().push(writer);
        result
    }
}

impl Writer {
    /// The caller keeps `device` open until the first result.
    fn start(device: RawFd) -> io::Result<Self> {
        let ((messages, received), (reply, results)) = (mpsc::sync_channel::<(Vec<u8>, Sleeper)>(1), mpsc::sync_channel(1));
        std::thread::Builder::new().name("fuse-notify".into()).spawn(move || {
            // This thread may be the last of its process. Only its exit closes the new table. See `hold_mount_namespace`.
            if keep_only(device) {
                std::mem::forget(std::fs::File::open(crate::fuseblk::MOUNT_NAMESPACE));
            }
            // SAFETY: a message comes only while its sender has the device open.
            let device = unsafe { BorrowedFd::borrow_raw(device) };
            for (message, sleeper) in received {
                let _ = reply.send(sleeper.during(|| nix::unistd::write(device, &message)).map(drop).map_err(io::Error::from));
            }
        })?;
        Ok(Self { messages, results })
    }
}

/// Before Linux 5.9 this does nothing and returns false, and the thread works with the shared table.
fn keep_only(device: RawFd) -> bool {
    // SAFETY: both calls close descriptors only in a new table of the calling thread, which owns none and uses only `device`.
    unsafe {
        let has_table = libc::syscall(libc::SYS_close_range, device + 1, u32::MAX, libc::CLOSE_RANGE_UNSHARE) == 0;
        if has_table && device > 0 {
            libc::syscall(libc::SYS_close_range, 0, device - 1, 0);
        }
        has_table
    }
}
