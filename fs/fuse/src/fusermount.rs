//! Mounting without privileges. The set-user-ID program fusermount3 mounts, and returns the open `/dev/fuse` over a socket.

use crate::dev::DevFd;
use crate::options::{Binding, MountOptions};
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::socket::{ControlMessageOwned, MsgFlags, recvmsg};
use std::io::{self, IoSliceMut};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::{Command, Stdio};

fn run(arguments: &[&str], point: &Path, socket: Stdio) -> io::Result<()> {
    let output = Command::new("fusermount3").args(arguments).arg("--").arg(point).env("_FUSE_COMMFD", "0").stdin(socket).output();
    let output = output.map_err(|e| io::Error::other(format!("without root, fusermount3 from the package fuse3 is needed: {e}")))?;
    if output.status.success() { Ok(()) } else { Err(io::Error::other(String::from_utf8_lossy(&output.stderr).trim())) }
}

pub(crate) fn mount(point: &Path, o: &MountOptions) -> io::Result<DevFd> {
    if o.suid || o.dev {
        tracing::warn!("a mount without root is always nosuid and nodev");
    }

    let mut options = format!("subtype=holdfast,fsname={}", o.fsname.replace('\\', "\\\\").replace(',', "\\,"));
    let switches = [
        (o.read_only, ",ro"),
        (!o.exec, ",noexec"),
        (!o.atime, ",noatime"),
        (!o.symfollow, ",nosymfollow"),
        (o.sync, ",sync"),
        (o.dirsync, ",dirsync"),
        (o.allow_other, ",allow_other"),
        (o.default_permissions, ",default_permissions"),
    ];
    options.extend(switches.into_iter().filter_map(|(on, option)| on.then_some(option)));
    options.push_str(&o.selinux_for_kernel());

    let (ours, theirs) = UnixStream::pair()?;
    run(&["-o", &options], point, OwnedFd::from(theirs).into())?;
    let device = receive_descriptor(&ours)?;

    if o.binding == Binding::Dev {
        fcntl(&device, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    }
    Ok(device.into())
}

fn receive_descriptor(socket: &UnixStream) -> io::Result<OwnedFd> {
    let (mut byte, mut control) = ([0], nix::cmsg_space!(RawFd));
    let mut data = [IoSliceMut::new(&mut byte)];
    let message = recvmsg::<()>(socket.as_raw_fd(), &mut data, Some(&mut control), MsgFlags::MSG_CMSG_CLOEXEC)?;
    match message.cmsgs()?.next() {
        // SAFETY: the kernel has just created this descriptor, so it has no other owner.
        Some(ControlMessageOwned::ScmRights(fds)) if fds.len() == 1 => Ok(unsafe { OwnedFd::from_raw_fd(fds[0]) }),
        _ => Err(io::Error::other("fusermount3 returned no device")),
    }
}

/// Like umount2(2) without MNT_FORCE. fusermount3 reports no errno, so every failure of a plain unmount counts as EBUSY.
pub(crate) fn unmount(point: &Path, flags: i32) -> io::Result<()> {
    if flags & libc::MNT_DETACH != 0 {
        return run(&["-u", "-z"], point, Stdio::null());
    }
    run(&["-u"], point, Stdio::null()).map_err(|_| io::Error::from_raw_os_error(libc::EBUSY))
}
