//! The kernel above a mount, as far as shared mappings need one. It keeps dirty pages, and writes them back when they are invalidated.

use crate::content::{self, CELL, WriteId};
use bytes::Bytes;
use holdfast_fs_vfs::ReadKind;
use holdfast_fs_vfs::{HandleId, KernelNotify, NodeId, ReadArgs, Result, Vfs, WriteArgs};
use holdfast_objstore_base::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::oneshot;

pub const PAGE_CELLS: usize = 8;
const PAGE_BYTES: usize = PAGE_CELLS * CELL;

#[derive(Clone)]
pub struct Kernel(Arc<Inner>);

#[derive(Default)]
struct Inner {
    /// An invalidation of pages takes up to this long.
    delay_ms_max: u64,
    vfs: OnceLock<Weak<Vfs>>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    dirty: BTreeMap<(NodeId, usize), Page>,
    invalidations: BTreeMap<NodeId, u64>,
    /// Held during a file's write-back, for which an invalidation of that file waits.
    writing: BTreeMap<NodeId, Arc<tokio::sync::Mutex<()>>>,
    has_written_back: bool,
    /// The stores that were written back, each with whether that succeeded.
    written: Vec<(WriteId, bool)>,
    stall: Option<(oneshot::Sender<()>, oneshot::Receiver<()>)>,
}

struct Page {
    handle: HandleId,
    bytes: Vec<u8>,
    stores: Vec<WriteId>,
}

impl Kernel {
    pub fn new(delay_ms_max: u64) -> Kernel {
        Kernel(Arc::new(Inner { delay_ms_max, ..Inner::default() }))
    }

    pub fn attach(&self, vfs: &Arc<Vfs>) {
        self.0.vfs.get_or_init(|| Arc::downgrade(vfs));
    }

    /// A page fault. `None` if the page is not whole, or was invalidated before the program could use it.
    pub async fn fault(&self, vfs: &Vfs, node: NodeId, handle: HandleId, page: usize) -> Result<Option<Vec<u8>>> {
        self.write_back(node).await;
        let invalidations = || self.0.state.lock().invalidations.get(&node).copied();
        for _ in 0..3 {
            let before = invalidations();
            let bytes = vfs
                .read_for(ReadArgs { node, handle, offset: (page * PAGE_BYTES) as u64, len: PAGE_BYTES as u32 }, ReadKind::Fill)
                .await?
                .concat();
            if invalidations() == before {
                return Ok(Some(bytes).filter(|bytes| bytes.len() == PAGE_BYTES));
            }
        }
        Ok(None)
    }

    /// Stores to one cell of the page that [`Kernel::fault`] has just returned.
    pub fn store(&self, node: NodeId, handle: HandleId, mut bytes: Vec<u8>, cell: usize, id: WriteId) {
        bytes[cell % PAGE_CELLS * CELL..][..CELL].copy_from_slice(&content::make(id, cell as u32, 1));
        self.0.state.lock().dirty.insert((node, cell / PAGE_CELLS), Page { handle, bytes, stores: vec![id] });
    }

    pub async fn write_back(&self, node: NodeId) {
        let writing = self.0.state.lock().writing.entry(node).or_default().clone();
        let _writing = writing.lock().await;
        let pages = Vec::from_iter(self.0.state.lock().dirty.extract_if((node, 0)..=(node, usize::MAX), |_, _| true));
        for ((_, page), Page { handle, bytes, stores }) in pages {
            let Some(vfs) = self.0.vfs.get().and_then(Weak::upgrade) else { return };
            let (offset, data) = ((page * PAGE_BYTES) as u64, Bytes::from(bytes));
            let args =
                WriteArgs { node, handle, offset, data, append: false, direct: false, sync: false, kill_suidgid: false, from_cache: true };
            self.0.state.lock().has_written_back = true;
            let is_written = vfs.write(args).await.is_ok();
            self.0.state.lock().written.extend(stores.into_iter().map(|id| (id, is_written)));
        }
    }

    /// Holds up the next invalidation of pages. The receiver hears that it has begun, and dropping the sender lets it go on.
    pub fn stall(&self) -> (oneshot::Receiver<()>, oneshot::Sender<()>) {
        let ((begin, has_begun), (end, has_ended)) = (oneshot::channel(), oneshot::channel());
        self.0.state.lock().stall = Some((begin, has_ended));
        (has_begun, end)
    }

    /// Whether the mount has ever been given a mapped page.
    pub fn has_written_back(&self) -> bool {
        self.0.state.lock().has_written_back
    }

    pub fn take_written(&self) -> Vec<(WriteId, bool)> {
        std::mem::take(&mut self.0.state.lock().written)
    }
}

impl KernelNotify for Kernel {
    fn inval_inode(&self, node: NodeId, offset: i64, _: i64) -> BoxFuture<'static, ()> {
        let kernel = self.clone();
        Box::pin(async move {
            if offset >= 0 {
                let stall = kernel.0.state.lock().stall.take();
                if let Some((begin, has_ended)) = stall {
                    let _ = begin.send(());
                    let _ = has_ended.await;
                }
                let count = kernel.0.state.lock().invalidations.get(&node).copied().unwrap_or(0);
                if let delay_ms @ 1.. = (node.0 ^ count) % (kernel.0.delay_ms_max + 1) {
                    tokio::time::sleep(std::time::Duration::from_millis(delay_ms)).await;
                }
                *kernel.0.state.lock().invalidations.entry(node).or_default() += 1;
                kernel.write_back(node).await;
            }
        })
    }

    fn inval_entry(&self, _: NodeId, _: Bytes) -> BoxFuture<'static, ()> {
        Box::pin(std::future::ready(()))
    }
}
