//! The socket pair between a supervisor and its child. It has no address, so no other process can get a descriptor from it.
//!
//! Each message is one JSON value. Add only variants and fields that an older reader may ignore.

use holdfast_fs_fuse::Place;
use nix::sys::socket::{self, AddressFamily, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

const MESSAGE_BYTES_MAX: usize = 64 << 10;

#[derive(Serialize, Deserialize)]
pub(super) enum FromChild {
    /// The versions of the handover state, and the text of the configuration file.
    Hello {
        writes: u64,
        reads: Vec<u64>,
        config: Option<String>,
    },
    /// With the descriptors of the device and of the ledger. It replaces an entry with the same id.
    Keep(Entry),
    Release(u64),
    Ready,
    /// The child unmounts and exits. Nothing replaces it.
    Stopping,
    /// The answer to `Restart`. The child continues to serve.
    Refused(String),
    /// The other answer. The child exits next.
    HandedOver,
    /// One line for the service manager, on what the child waits for or why it has failed.
    Status(String),
    /// The child's stop needs more time than the service manager would give it.
    ExtendTimeout,
}

#[derive(Serialize, Deserialize)]
pub(super) enum FromParent {
    /// The answer to `Hello`. This many `Mount` messages follow.
    Start {
        history: History,
        mounts: usize,
    },
    /// With two descriptors, like `Keep`.
    Mount(Entry),
    /// The other answer to `Hello`: the child was only started to see that it can run.
    Exit,
    Restart,
}

/// A mount that the supervisor keeps alive.
#[derive(Clone, Serialize, Deserialize)]
pub(super) struct Entry {
    pub id: u64,
    #[serde(flatten)]
    pub place: Place,
    pub survives_crash: bool,
    /// The mount loses its locks if no process serves it for this long.
    pub lease: Option<std::time::Duration>,
    /// It may hold a token.
    pub description: String,
}

/// `status` shows it as `supervisor`.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct History {
    pub pid: u32,
    /// The name of the socket for `holdfast admin restart`.
    pub socket: String,
    /// Planned ones.
    pub restarts: u64,
    pub crashes: u64,
    /// The latest crash or failed restart.
    pub last_failure: Option<String>,
    /// An earlier process has been ready.
    pub has_served: bool,
}

/// For fuzzing.
pub fn is_message(bytes: &[u8]) -> bool {
    serde_json::from_slice::<FromChild>(bytes).is_ok() || serde_json::from_slice::<FromParent>(bytes).is_ok()
}

pub(super) struct Channel(pub OwnedFd);

impl Channel {
    pub fn pair() -> io::Result<(Self, OwnedFd)> {
        let (ours, theirs) = socket::socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        Ok((Self(ours), theirs))
    }

    pub fn send(&self, message: &impl Serialize, descriptors: &[BorrowedFd<'_>]) -> io::Result<()> {
        let (bytes, numbers) = (serde_json::to_vec(message)?, Vec::from_iter(descriptors.iter().map(AsRawFd::as_raw_fd)));
        if bytes.len() > MESSAGE_BYTES_MAX {
            return Err(io::Error::from_raw_os_error(libc::EMSGSIZE));
        }
        let rights = Vec::from_iter((!numbers.is_empty()).then_some(ControlMessage::ScmRights(&numbers)));
        loop {
            match socket::sendmsg::<()>(self.0.as_raw_fd(), &[IoSlice::new(&bytes)], &rights, MsgFlags::MSG_NOSIGNAL, None) {
                Err(nix::Error::EINTR) => {}
                sent => return Ok(sent.map(drop)?),
            }
        }
    }

    /// `None` once the other process has ended. The message is `None` if this release does not know it.
    pub fn receive<T: DeserializeOwned>(&self) -> Option<(Option<T>, Vec<OwnedFd>)> {
        let (mut bytes, mut control) = (vec![0; MESSAGE_BYTES_MAX], nix::cmsg_space!([RawFd; 4]));
        loop {
            let mut buffers = [IoSliceMut::new(&mut bytes)];
            let received = match socket::recvmsg::<()>(self.0.as_raw_fd(), &mut buffers, Some(&mut control), MsgFlags::MSG_CMSG_CLOEXEC) {
                // A reset says that the other process left a message unread. Its own messages follow.
                Err(nix::Error::EINTR | nix::Error::ECONNRESET) => continue,
                received => received.ok().filter(|received| received.bytes > 0)?,
            };
            let rights = received.cmsgs().into_iter().flatten();
            let numbers =
                rights.flat_map(|message| if let ControlMessageOwned::ScmRights(numbers) = message { numbers } else { Vec::new() });
            // SAFETY: the kernel has just created these descriptors, and nothing else owns them.
            let (descriptors, len) = (numbers.map(|number| unsafe { OwnedFd::from_raw_fd(number) }).collect(), received.bytes);
            return Some((serde_json::from_slice(&bytes[..len]).ok(), descriptors));
        }
    }
}
