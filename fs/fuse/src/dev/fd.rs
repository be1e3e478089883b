//! `/dev/fuse`, opened.

use crate::encode::Frame;
use nix::fcntl::{OFlag, open};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::Mode;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::time::Duration;

/// The device's descriptor: a read takes one request, a write gives one reply or notification.
#[derive(Debug)]
pub struct DevFd(OwnedFd);

/// What became of a reply.
#[derive(Debug, PartialEq, Eq)]
pub enum Wrote {
    Sent,
    /// Nobody waits for it any more.
    Gone,
    /// The kernel refused it; the caller is still waiting.
    Refused(i32),
}

impl DevFd {
    /// Opens the device. Reads of a `blocking` one wait for a request.
    pub fn open(blocking: bool) -> io::Result<Self> {
        let flags = OFlag::O_RDWR | OFlag::O_CLOEXEC | if blocking { OFlag::empty() } else { OFlag::O_NONBLOCK };
        Ok(Self(open("/dev/fuse", flags, Mode::empty())?))
    }

    pub fn duplicate(&self) -> io::Result<OwnedFd> {
        self.0.try_clone()
    }

    /// Whether the mount has ended or its connection was aborted.
    pub fn is_disconnected(&self) -> bool {
        self.has_event(PollFlags::POLLERR, PollTimeout::ZERO)
    }

    pub fn is_readable(&self) -> bool {
        self.has_event(PollFlags::POLLIN, PollTimeout::ZERO)
    }

    /// It can return early.
    pub fn wait_readable(&self, limit: Duration) {
        self.has_event(PollFlags::POLLIN, limit.try_into().unwrap_or(PollTimeout::MAX));
    }

    fn has_event(&self, event: PollFlags, timeout: PollTimeout) -> bool {
        let mut polled = [PollFd::new(self.as_fd(), event)];
        poll(&mut polled, timeout) == Ok(1) && polled[0].revents().is_some_and(|events| events.contains(event))
    }

    /// Reads one request; `buf` must hold a header and the largest write.
    pub fn read(&self, buf: &mut [u8]) -> io::Result<usize> {
        Ok(nix::unistd::read(self, buf)?)
    }

    /// Writes the runs of bytes as one message.
    pub fn write(&self, parts: &[io::IoSlice<'_>]) -> io::Result<()> {
        nix::sys::uio::writev(self, parts)?;
        Ok(())
    }

    /// Sends a reply.
    pub fn send(&self, frame: &Frame) -> Wrote {
        let result = match frame.parts() {
            [] => self.write(&[io::IoSlice::new(frame.fixed())]),
            [one] => self.write(&[io::IoSlice::new(frame.fixed()), io::IoSlice::new(one)]),
            many => {
                let mut v = Vec::with_capacity(many.len() + 1);
                v.push(io::IoSlice::new(frame.fixed()));
                v.extend(many.iter().map(|p| io::IoSlice::new(p)));
                self.write(&v)
            }
        };
        match result {
            Ok(()) => Wrote::Sent,
            // ENOENT: the request was aborted; ENODEV: the mount is gone.
            Err(e) => match e.raw_os_error().unwrap_or(libc::EIO) {
                libc::ENOENT | libc::ENODEV | libc::ENOTCONN | libc::ECONNABORTED => Wrote::Gone,
                errno => Wrote::Refused(errno),
            },
        }
    }
}

impl From<OwnedFd> for DevFd {
    fn from(fd: OwnedFd) -> Self {
        Self(fd)
    }
}

impl AsFd for DevFd {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for DevFd {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}
