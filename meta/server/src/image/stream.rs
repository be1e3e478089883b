//! An image on its way between Raft members. The first chunk is the image's head, and each later chunk is one block.

use super::Export;
use super::format::{Reader, staged_stripe};
use crate::state::{Mark, State};
use crate::superblock::ClusterId;
use bytes::Bytes;
use holdfast_meta_log::{Blocking, Error, ImageSink, ImageSource, Result};
use holdfast_objstore_base::BoxFuture;
use std::io::Cursor;
use std::sync::Arc;

fn failed(e: impl ToString) -> Error {
    Error::Failed(e.to_string())
}

fn invalid(why: impl std::fmt::Display) -> Error {
    Error::Refused(format!("invalid snapshot: {why}"))
}

struct Source {
    head: Option<Vec<u8>>,
    /// `None` while a block is being read.
    export: Option<Export>,
    state: Arc<State>,
}

pub(crate) async fn source(state: Arc<State>) -> Result<Box<dyn ImageSource>> {
    // The transport has already established that both members belong to one cluster.
    let export = state.capture(ClusterId::default(), 0).await.map_err(failed)?;
    Ok(Box::new(Source { head: Some(export.start()), export: Some(export), state }))
}

impl ImageSource for Source {
    fn next(&mut self) -> BoxFuture<'_, Result<Option<Bytes>>> {
        Box::pin(async {
            if let Some(head) = self.head.take() {
                return Ok(Some(head.into()));
            }
            let mut export = self.export.take().ok_or_else(|| invalid("an earlier read was cancelled"))?;
            let read = move || (export.next_block(), export);
            let (block, export) = match self.state.blocking() {
                Blocking::Here => read(),
                Blocking::Pool => tokio::task::spawn_blocking(read).await.map_err(failed)?,
            };
            self.export = Some(export);
            Ok(block.inspect_err(|e| self.state.fail(e)).map_err(failed)?.map(Bytes::from))
        })
    }
}

struct Sink {
    state: Arc<State>,
    reader: Option<Reader<Cursor<Bytes>>>,
    /// Set once the image is complete.
    mark: Option<Mark>,
}

pub(crate) async fn sink(state: Arc<State>) -> Result<Box<dyn ImageSink>> {
    state.with_store(|_, store| store.discard_incoming()).await.map_err(failed)?;
    Ok(Box::new(Sink { state, reader: None, mark: None }))
}

impl ImageSink for Sink {
    fn write(&mut self, chunk: Bytes) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let Some(reader) = &mut self.reader else {
                self.reader = Some(Reader::open(Cursor::new(chunk)).map_err(invalid)?);
                return Ok(());
            };
            reader.continue_with(Cursor::new(chunk));
            let (mut rows, mut inline) = (Vec::new(), Vec::new());
            let more = reader.block(|key, value| match staged_stripe(key) {
                Some(stripe) => inline.extend(value.map(|data| (stripe.to_bytes().to_vec(), data))),
                None => rows.extend(value.map(|value| (key.to_vec(), value))),
            });
            if more.map_err(invalid)? {
                return self.state.with_store(move |_, store| store.write_incoming(&rows, &inline)).await.map_err(failed);
            }
            let head = reader.head();
            if head.behind.is_some() || reader.rows() == 0 {
                return Err(invalid("it does not hold a complete database"));
            }
            self.mark = Some(Mark { applied: head.applied, tail: head.tail.clone() });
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
