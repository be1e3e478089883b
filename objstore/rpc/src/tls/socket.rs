//! A TCP stream that can receive many TLS records per system call.
//!
//! rustls asks for about one record at a time. For bulk data, an extra copy replaces most of those calls. A connection has a buffer only
//! while that holds unread bytes, so idle connections take no memory, and a thread reuses one buffer that stays in its cache.

use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::real::tcp::set_retransmission_timeout_min;
use std::cell::Cell;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// Several nodes that answer at once can overflow a switch's port. After a lost tail, the kernel's 200 ms would outlast the read-ahead,
/// and leave the link idle.
const RETRANSMISSION_TIMEOUT_MIN: Duration = Duration::from_millis(20);

/// For both ends of a connection.
pub(super) fn configure(tcp: &TcpStream) -> io::Result<()> {
    // An older kernel keeps its default.
    let _ = set_retransmission_timeout_min(tcp, RETRANSMISSION_TIMEOUT_MIN);
    tcp.set_nodelay(true)
}

thread_local! {
    static SPARE: Cell<Option<AlignedBuf>> = const { Cell::new(None) };
}

pub struct Socket {
    tcp: TcpStream,
    is_buffered: bool,
    unread: Option<(AlignedBuf, Range<usize>)>,
}

impl Socket {
    pub fn new(tcp: TcpStream, is_buffered: bool) -> Self {
        Self { tcp, is_buffered, unread: None }
    }

    pub fn get_ref(&self) -> &TcpStream {
        &self.tcp
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, out: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        if !self.is_buffered {
            return Pin::new(&mut self.tcp).poll_read(cx, out);
        }
        let (buffer, mut unread, polled) = match self.unread.take() {
            Some((buffer, unread)) => (buffer, unread, Poll::Ready(Ok(()))),
            None => {
                let mut buffer = SPARE.take().unwrap_or_else(|| AlignedBuf::for_overwrite(super::TRANSFER_BYTES));
                let mut received = ReadBuf::new(&mut buffer);
                let polled = Pin::new(&mut self.tcp).poll_read(cx, &mut received);
                let unread = 0..received.filled().len();
                (buffer, unread, polled)
            }
        };
        let len = unread.len().min(out.remaining());
        out.put_slice(&buffer[unread.start..][..len]);
        unread.start += len;
        if unread.is_empty() {
            SPARE.set(Some(buffer));
        } else {
            self.unread = Some((buffer, unread));
        }
        polled
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write(cx, bytes)
    }

    fn poll_write_vectored(mut self: Pin<&mut Self>, cx: &mut Context<'_>, parts: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.tcp).poll_write_vectored(cx, parts)
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}
