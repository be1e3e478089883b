//! An image on its way between Raft members. A chunk is the head of an image or one of its blocks.
//!
//! For another member, a part with the rows of the changing state (`live`) comes first.
//! The whole image that follows it has only the final index, the log's tail and the inline bytes.

use super::format::{Block, Reader, staged_stripe};
use super::live::{Fault, Live, OVERRUN};
use super::{Export, Head};
use crate::state::{Mark, Overlay, State};
use crate::superblock::ClusterId;
use bytes::Bytes;
use holdfast_meta_log::{Blocking, Error, ImageSink, ImageSource, Result};
use holdfast_objstore_base::BoxFuture;
use std::collections::VecDeque;
use std::io::Cursor;
use std::sync::Arc;

const BLOCK_BYTES: usize = 1 << 20;

fn failed(e: impl ToString) -> Error {
    Error::Failed(e.to_string())
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::Refused(format!("invalid snapshot: {why}"))
}

struct Source {
    state: Arc<State>,
    /// Chunks that come before any further block.
    ready: VecDeque<Vec<u8>>,
    live: Option<Live>,
    /// Blocks that `live` has given.
    blocks: u64,
    export: Option<Export>,
    applied: Option<u64>,
    /// A call has failed or was cancelled, so a block may be missing.
    is_broken: bool,
}

impl Source {
    fn new(state: Arc<State>) -> Self {
        Self { state, ready: VecDeque::new(), live: None, blocks: 0, export: None, applied: None, is_broken: false }
    }

    async fn capture(&mut self) -> Result<Export> {
        // The transport has already established that both members belong to one cluster.
        let export = self.state.capture(ClusterId::default(), 0).await.map_err(failed)?;
        self.applied = Some(export.head().applied);
        Ok(export)
    }

    async fn next_chunk(&mut self) -> Result<Option<Vec<u8>>> {
        let blocking = self.state.blocking();

        while self.ready.is_empty()
            && let Some(mut live) = self.live.take()
        {
            let (block, mut live) = run(blocking, move || (live.next_block(BLOCK_BYTES), live)).await?;
            match (block, &self.export) {
                (Ok(Some(block)), _) => {
                    self.ready.push_back(block.encode(self.blocks));
                    self.blocks += 1;
                }
                (Ok(None), None) => {
                    let export = self.capture().await?.without_rows();
                    live.up_to = export.head().applied;
                    self.export = Some(export);
                }
                (Ok(None), Some(export)) if export.head().applied != live.at.mark.applied => {
                    return Err(invalid("its rows and its index are of different commits"));
                }
                (Ok(None), Some(export)) => {
                    self.ready.extend([Block::default().encode(self.blocks), export.start()]);
                    break;
                }
                (Err(Fault::Overrun), _) => return Err(Error::Refused(OVERRUN.into())),
                (Err(Fault::State(e)), _) => {
                    self.state.fail(&e);
                    return Err(failed(e));
                }
            }
            self.live = Some(live);
        }

        if let Some(chunk) = self.ready.pop_front() {
            return Ok(Some(chunk));
        }

        let mut export = self.export.take().ok_or_else(|| invalid("it was not captured"))?;
        let (block, export) = run(blocking, move || (export.next_block(), export)).await?;
        self.export = Some(export);
        block.inspect_err(|e| self.state.fail(e)).map_err(failed)
    }
}

async fn run<T: Send + 'static>(blocking: Blocking, read: impl FnOnce() -> T + Send + 'static) -> Result<T> {
    match blocking {
        Blocking::Here => Ok(read()),
        Blocking::Pool => tokio::task::spawn_blocking(read).await.map_err(failed),
    }
}

/// One whole image of the current state.
pub(crate) async fn whole(state: Arc<State>) -> Result<Box<dyn ImageSource>> {
    let mut source = Source::new(state);
    let export = source.capture().await?;
    source.ready.push_back(export.start());
    source.export = Some(export);
    Ok(Box::new(source))
}

/// An image for another member. It has the state at the end of the transfer.
pub(crate) async fn source(state: Arc<State>) -> Result<Box<dyn ImageSource>> {
    let head = Head { cluster: ClusterId::default(), applied: 0, wall_ns: 0, behind: Some(0), tail: Bytes::new() };
    let live = Some(Live::new(&state));
    Ok(Box::new(Source { ready: [head.encode()].into(), live, ..Source::new(state) }))
}

impl ImageSource for Source {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>>> {
        Box::pin(async {
            if std::mem::replace(&mut self.is_broken, true) {
                return Err(invalid("an earlier read did not complete"));
            }
            let chunk = self.next_chunk().await?;
            self.is_broken = false;
            Ok(chunk.map(Bytes::from))
        })
    }

    fn applied(&self) -> Option<u64> {
        self.applied
    }
}

struct Sink {
    state: Arc<State>,
    reader: Option<Reader<Cursor<Bytes>>>,
    /// Rows and inline bytes that are not committed yet.
    rows: Overlay,
    inline: Overlay,
    has_rows: bool,
    /// Set once the image is complete.
    mark: Option<Mark>,
}

pub(crate) async fn sink(state: Arc<State>) -> Result<Box<dyn ImageSink>> {
    state.with_store(|state, store| store.discard_incoming().and_then(|()| state.delete_retired(store))).await.map_err(failed)?;
    Ok(Box::new(Sink { state, reader: None, rows: Overlay::default(), inline: Overlay::default(), has_rows: false, mark: None }))
}

impl Sink {
    async fn commit(&mut self) -> Result<()> {
        let (rows, inline) = (std::mem::take(&mut self.rows), std::mem::take(&mut self.inline));
        self.state.with_store(move |_, store| store.write_incoming(&rows, &inline)).await.map_err(failed)
    }
}

impl ImageSink for Sink {
    fn write(&mut self, chunk: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(reader) = &mut self.reader else {
                let reader = Reader::open(Cursor::new(chunk)).map_err(invalid)?;
                if reader.head().behind.is_some_and(|behind| behind != 0 || self.has_rows) {
                    return Err(invalid("it does not hold a complete database"));
                }
                self.reader = Some(reader);
                return Ok(());
            };

            reader.continue_with(Cursor::new(chunk));
            let more = reader.block(|key, value| match staged_stripe(key) {
                Some(stripe) => self.inline.set(&stripe.to_bytes(), value),
                None => {
                    self.has_rows = true;
                    self.rows.set(key, value);
                }
            });
            if more.map_err(invalid)? {
                let is_full = self.rows.bytes() + self.inline.bytes() >= self.state.incoming_batch_bytes();
                return if is_full { self.commit().await } else { Ok(()) };
            }

            let head = reader.head().clone();
            if !self.has_rows {
                return Err(invalid("it does not hold a complete database"));
            }
            if head.behind.is_some() {
                self.reader = None;
                return Ok(());
            }

            self.commit().await?;
            self.mark = Some(Mark { applied: head.applied, tail: head.tail });
            Ok(())
        })
    }

    fn tail(&self) -> Option<Bytes> {
        self.mark.as_ref().map(|mark| mark.tail.clone())
    }

    fn install(self: Box<Self>) -> BoxFuture<'static, Result<()>> {
        let Sink { state, mark, .. } = *self;
        Box::pin(async move { state.install(mark.ok_or_else(|| invalid("it is incomplete"))?).await.map_err(failed) })
    }
}
