//! A request body that sends a list of buffers without joining them.

use bytes::Bytes;
use http_body::{Frame, SizeHint};
use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll};

pub struct Body {
    buffers: std::vec::IntoIter<Bytes>,
    pub remaining: u64,
}

impl Body {
    pub fn new(buffers: Vec<Bytes>) -> Body {
        Body { remaining: buffers.iter().map(|buffer| buffer.len() as u64).sum(), buffers: buffers.into_iter() }
    }
}

impl http_body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let buffer = self.buffers.next();
        self.remaining -= buffer.as_ref().map_or(0, Bytes::len) as u64;
        Poll::Ready(buffer.map(|buffer| Ok(Frame::data(buffer))))
    }

    fn is_end_stream(&self) -> bool {
        self.remaining == 0
    }

    fn size_hint(&self) -> SizeHint {
        SizeHint::with_exact(self.remaining)
    }
}
