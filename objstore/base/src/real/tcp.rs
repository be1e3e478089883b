//! Socket calls that the socket crates lack.

use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::time::Duration;

/// From `linux/tcp.h`.
const TCP_RTO_MIN_US: libc::c_int = 45;
/// From `linux/sockios.h`.
const SIOCOUTQNSD: libc::Ioctl = 0x894b;

/// Sets the least time that TCP adds to the round trip before it retransmits. Fails with `ENOPROTOOPT` before Linux 6.15.
pub fn set_retransmission_timeout_min(socket: &impl AsFd, time: Duration) -> io::Result<()> {
    let micros = libc::c_int::try_from(time.as_micros()).map_err(io::Error::other)?;
    let (fd, len) = (socket.as_fd().as_raw_fd(), size_of_val(&micros) as libc::socklen_t);

    // SAFETY: the descriptor is open, and the pointer and the length describe `micros`.
    let result = unsafe { libc::setsockopt(fd, libc::IPPROTO_TCP, TCP_RTO_MIN_US, (&raw const micros).cast(), len) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

/// Whether the socket has unsent bytes behind others that are on their way. A receiver that does not read leaves none on their way.
pub fn waits_for_link(socket: &impl AsFd) -> bool {
    let count = |request| {
        let mut bytes: libc::c_int = 0;
        // SAFETY: the descriptor is open, and both requests write one integer. A failure leaves it at zero.
        unsafe { libc::ioctl(socket.as_fd().as_raw_fd(), request, &raw mut bytes) };
        bytes
    };

    let unsent = count(SIOCOUTQNSD);
    unsent > 0 && count(libc::TIOCOUTQ) > unsent
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};

    /// A connection on loopback whose receiver reads nothing.
    fn connected() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let sender = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        sender.set_nonblocking(true).unwrap();
        (sender, listener.accept().unwrap().0)
    }

    fn fill(mut sender: &TcpStream) {
        while sender.write(&[0; 1 << 16]).is_ok() {}
    }

    #[test]
    fn unacknowledged_bytes_are_a_wait_for_the_link() {
        let (sender, receiver) = connected();
        assert!(!waits_for_link(&sender));

        // The filter drops every packet, so the first bytes stay on their way.
        let mut drop_all = libc::sock_filter { code: (libc::BPF_RET | libc::BPF_K) as u16, jt: 0, jf: 0, k: 0 };
        let filter = libc::sock_fprog { len: 1, filter: &raw mut drop_all };
        let (fd, len) = (receiver.as_raw_fd(), size_of_val(&filter) as libc::socklen_t);
        // SAFETY: the descriptor is open, and the pointer and the length describe `filter`.
        assert_eq!(unsafe { libc::setsockopt(fd, libc::SOL_SOCKET, libc::SO_ATTACH_FILTER, (&raw const filter).cast(), len) }, 0);

        fill(&sender);
        assert!(waits_for_link(&sender));
    }

    #[test]
    fn a_receiver_that_does_not_read_is_no_wait_for_the_link() {
        let (sender, _receiver) = connected();
        let has_settled = (0..1000).any(|_| {
            fill(&sender);
            std::thread::sleep(Duration::from_millis(10));
            !waits_for_link(&sender)
        });
        assert!(has_settled);
    }

    #[test]
    fn the_kernel_accepts_only_a_time_below_its_default() {
        let socket = TcpListener::bind("127.0.0.1:0").unwrap();
        let errors = [20, 300].map(|ms| set_retransmission_timeout_min(&socket, Duration::from_millis(ms)).err()?.raw_os_error());
        assert!(errors == [None, Some(libc::EINVAL)] || errors == [Some(libc::ENOPROTOOPT); 2], "{errors:?}");
    }
}
