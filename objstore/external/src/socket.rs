//! A TCP connection that tells when it last moved a byte.
//!
//! A sent byte counts when the peer acknowledges it. The kernel's send buffer holds megabytes, so on a slow link the return of
//! `write` says nothing about progress.

use hyper_util::client::legacy::connect::{Connected, Connection};
use parking_lot::Mutex;
use std::io::{self, IoSlice};
use std::os::fd::AsRawFd;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::Instant;

pub struct Socket(Arc<Mutex<Shared>>);

/// Observes a socket without keeping it open.
#[derive(Clone)]
pub struct Meter(Weak<Mutex<Shared>>);

struct Shared {
    stream: TcpStream,
    written_bytes: u64,
    acknowledged_bytes: u64,
    moved: Instant,
}

impl Socket {
    pub fn new(stream: TcpStream) -> Socket {
        Socket(Arc::new(Mutex::new(Shared { stream, written_bytes: 0, acknowledged_bytes: 0, moved: Instant::now() })))
    }
}

impl Meter {
    /// An acknowledgement is dated to the first call that sees it. `None` if the socket is closed.
    pub fn last_moved(&self) -> Option<Instant> {
        let shared = self.0.upgrade()?;
        let mut shared = shared.lock();
        let mut unacknowledged: libc::c_int = 0;
        // SAFETY: the descriptor is open while `shared` lives, and TIOCOUTQ writes one int. After an error, all bytes count.
        unsafe { libc::ioctl(shared.stream.as_raw_fd(), libc::TIOCOUTQ, &raw mut unacknowledged) };
        let acknowledged_bytes = shared.written_bytes.saturating_sub(unacknowledged.unsigned_abs().into());
        if acknowledged_bytes > shared.acknowledged_bytes {
            (shared.acknowledged_bytes, shared.moved) = (acknowledged_bytes, Instant::now());
        }
        Some(shared.moved)
    }

    /// Resets the connection. After an orderly close, the kernel would go on sending its buffer in competition with the retry.
    pub fn abort(&self) {
        let Some(shared) = self.0.upgrade() else { return };
        let shared = shared.lock();
        let _ = shared.stream.set_zero_linger();
        // SAFETY: the descriptor is open while `shared` lives. The call wakes the socket's owner, which then closes it.
        unsafe { libc::shutdown(shared.stream.as_raw_fd(), libc::SHUT_RDWR) };
    }
}

impl Connection for Socket {
    fn connected(&self) -> Connected {
        Connected::new().extra(Meter(Arc::downgrade(&self.0)))
    }
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let mut shared = self.0.lock();
        ready!(Pin::new(&mut shared.stream).poll_read(context, buffer))?;
        // The acknowledgements of an answered request must not count for the next one.
        (shared.acknowledged_bytes, shared.moved) = (shared.written_bytes, Instant::now());
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for Socket {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(context, &[IoSlice::new(buffer)])
    }

    fn poll_write_vectored(self: Pin<&mut Self>, context: &mut Context<'_>, buffers: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        let mut shared = self.0.lock();
        let bytes = ready!(Pin::new(&mut shared.stream).poll_write_vectored(context, buffers))?;
        shared.written_bytes += bytes as u64;
        Poll::Ready(Ok(bytes))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0.lock().stream).poll_shutdown(context)
    }
}
