//! A socket option that the socket crates lack.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// From `linux/tcp.h`.
const TCP_RTO_MIN_US: libc::c_int = 45;

/// Sets the least time that TCP adds to the round trip before it retransmits. Fails with `ENOPROTOOPT` before Linux 6.15.
pub fn set_retransmission_timeout_min(socket: &impl AsFd, time: Duration) -> io::Result<()> {
    let micros = libc::c_int::try_from(time.as_micros()).map_err(io::Error::other)?;
    let (fd, len) = (socket.as_fd().as_raw_fd(), size_of_val(&micros) as libc::socklen_t);

    // SAFETY: the descriptor is open, and the pointer and the length describe `micros`.
    let result = unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, TCP_RTO_MIN_US, (&raw const micros).cast(), len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_kernel_accepts_only_a_time_below_its_default() {
        let socket = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let errors = [20, 300].map(|ms| set_retransmission_timeout_min(&socket, Duration::from_millis(ms)).err()?.raw_os_error());
        assert!(errors == [None, Some(libc::EINVAL)] || errors == [Some(libc::ENOPROTOOPT); 2], "{errors:?}");
    }
}
