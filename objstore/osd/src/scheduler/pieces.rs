//! Makes a transfer in the pieces that the scheduler grants.

use super::Turn;
use bytes::Bytes;
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use holdfast_objstore_base::buf::AlignedBuf;
use holdfast_objstore_base::disk::{DiskError, File, Result};
use holdfast_objstore_base::{BoxFuture, exec, failpoint};
use holdfast_objstore_proto::gather::slice;
use std::ops::Range;

impl Turn {
    /// Fills `buf`. Pieces cost a copy, but only a slow device or a narrow window has them.
    pub async fn read(self, file: &dyn File, offset: u64, mut buf: AlignedBuf) -> Result<AlignedBuf> {
        let read = |piece: Range<usize>| file.read_at(offset + piece.start as u64, AlignedBuf::for_overwrite(piece.len()));
        exec::background(self.transfer(buf.len(), read, |piece, data| buf[piece].copy_from_slice(&data))).await?;
        Ok(buf)
    }

    pub async fn write(self, file: &dyn File, offset: u64, parts: &[Bytes]) -> Result<()> {
        let write = |piece: Range<usize>| file.write_at(offset + piece.start as u64, slice(parts, piece.start, piece.len()));
        exec::background(self.transfer(parts.iter().map(Bytes::len).sum(), write, |_, ()| ())).await
    }

    /// No piece is in flight when this returns, also after an error.
    async fn transfer<'a, T>(
        mut self,
        len: usize,
        call: impl Fn(Range<usize>) -> BoxFuture<'a, Result<T>>,
        mut accept: impl FnMut(Range<usize>, T),
    ) -> Result<()> {
        failpoint::reached("osd.transfer_cut");
        let start = |piece: Range<usize>| call(piece.clone()).map(|result| (piece, result));
        let mut started = self.first_bytes as usize;
        let mut in_flight = FuturesUnordered::from_iter([start(0..started)]);
        let mut failure: Option<DiskError> = None;
        loop {
            tokio::select! {
                biased;
                bytes = self.next_piece(), if started < len && failure.is_none() => {
                    in_flight.push(start(started..started + bytes as usize));
                    started += bytes as usize;
                }
                Some((piece, result)) = in_flight.next() => {
                    self.complete(piece.len() as u64);
                    match result {
                        Ok(done) => accept(piece, done),
                        // A lack of space is retried, so it must not hide another error.
                        Err(error) if failure.as_ref().is_none_or(DiskError::is_no_space) => failure = Some(error),
                        Err(_) => {}
                    }
                }
                else => break,
            }
        }

        self.finish();
        failure.map_or(Ok(()), Err)
    }
}
