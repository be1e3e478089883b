//! Telling the kernel to drop what it caches.
//!
//! What it is: two bounded queues, for inodes and for names, each with threads that write notifications to the device.
//! What always holds: a notification may
//! wait inside the kernel for page or directory locks that a request in flight holds, so it is never written from the
//! thread that answers requests, and the writer holds no lock. Names are written in order.
//! "Not cached" is success. What it leaves out: storing into and reading from the page cache.

use crate::dev::DevFd;
use crate::isolated::Isolated;
use crate::op::NodeId;
use crate::sleeper::Sleeper;
use crate::wire::{InvalEntryOut, InvalInodeOut, OutHeader, notify};
use crate::writebacks::Writebacks;
use bytes::Bytes;
use holdfast_objstore_base::BoxFuture;
use parking_lot::Mutex;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{mpsc, oneshot};
use zerocopy::IntoBytes;

/// Notifications that may be queued; who comes later waits.
const QUEUE_MAX: usize = 1024;
/// An invalidation can wait for a page whose read waits for another mount, which may in turn wait for an invalidation here.
/// Inodes therefore get more threads on demand.
const INODE_WRITERS_MAX: usize = 128;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NotifyError {
    /// The mount is over: the kernel caches nothing of it any more.
    #[error("the mount is over")]
    Gone,
    /// This kernel does not know the notification.
    #[error("the kernel does not know this notification")]
    Unsupported,
    /// It was refused: what is cached may be stale.
    #[error("the kernel refused a notification: {}", io::Error::from_raw_os_error(*.0))]
    Refused(i32),
}

pub type NotifyResult = Result<(), NotifyError>;

/// The kernel's caches, as a filesystem invalidates them. A returned future ends when the kernel has done it; dropping
/// the future once it has been polled does not take the notification back. Must not be awaited by a request that the kernel holds
/// locks for: see the module.
pub trait Notify: Send + Sync + 'static {
    /// Drops the attributes of a node and its pages in `[offset, offset + len)`; `len` 0 reaches to the end, a negative `offset`
    /// drops attributes only. Pushes dirty pages of shared mappings to the filesystem first.
    fn inval_inode(&self, node: NodeId, offset: i64, len: i64) -> BoxFuture<'static, NotifyResult>;

    /// Expires a name: the kernel looks it up again, and keeps the entry if it is unchanged. Takes the directory's lock.
    /// A kernel without [`crate::flags::HAS_EXPIRE_ONLY`] drops the entry instead, and unmounts everything below it.
    fn inval_entry(&self, parent: NodeId, name: Bytes) -> BoxFuture<'static, NotifyResult>;
}

/// One notification.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Message {
    Inode { node: NodeId, offset: i64, len: i64 },
    Entry { parent: NodeId, name: Bytes },
    DropEntry { parent: NodeId, name: Bytes },
}

type Queued = (Message, Sleeper, oneshot::Sender<NotifyResult>);

/// The real [`Notify`]. Its threads end when all clones are gone, or when the mount is.
#[derive(Clone)]
pub struct Notifier {
    inodes: mpsc::Sender<Queued>,
    /// Separate, because the holder of a directory's lock may be waiting for the invalidation of an inode.
    names: mpsc::Sender<Queued>,
    writebacks: Writebacks,
}

/// The threads of one queue.
struct Writers<W> {
    write: W,
    queue: Mutex<mpsc::Receiver<Queued>>,
    idle: AtomicUsize,
    /// Threads that may still be started.
    spare: AtomicUsize,
}

impl<W: Fn(&Message, &Sleeper) -> io::Result<()> + Send + Sync + 'static> Writers<W> {
    fn start(write: W, threads_max: usize) -> io::Result<mpsc::Sender<Queued>> {
        let (sender, queue) = mpsc::channel(QUEUE_MAX);
        Arc::new(Self { write, queue: Mutex::new(queue), idle: AtomicUsize::new(0), spare: AtomicUsize::new(threads_max) }).grow()?;
        Ok(sender)
    }

    fn grow(self: &Arc<Self>) -> io::Result<()> {
        if self.spare.try_update(Ordering::SeqCst, Ordering::SeqCst, |spare| spare.checked_sub(1)).is_ok() {
            let writers = self.clone();
            std::thread::Builder::new().name("fuse-notify".into()).spawn(move || writers.run())?;
        }
        Ok(())
    }

    fn run(self: Arc<Self>) {
        loop {
            self.idle.fetch_add(1, Ordering::SeqCst);
            let Some((message, sleeper, done)) = self.queue.lock().blocking_recv() else { return };
            if self.idle.fetch_sub(1, Ordering::SeqCst) == 1
                && let Err(error) = self.grow()
            {
                tracing::warn!(%error, "cannot start another thread for kernel notifications");
            }
            let result = outcome((self.write)(&message, &sleeper));
            // A receiver that has gone away wanted the deed, not the word.
            let _ = done.send(result);
            if result == Err(NotifyError::Gone) {
                return;
            }
        }
    }
}

impl Notifier {
    /// Writes to `device` without keeping it open, so that the connection ends with its binding.
    pub(crate) fn on(device: &Arc<DevFd>, writebacks: Writebacks) -> io::Result<Self> {
        let device = Arc::downgrade(device);
        Self::start_with(writebacks, move |message, sleeper| {
            let gone = || io::Error::from_raw_os_error(libc::ENODEV);
            let device = device.upgrade().ok_or_else(gone)?;
            // After an unmount, older kernels answer ENOENT and newer ones EINVAL. Both have other meanings on a live mount.
            with_bytes(message, |parts| sleeper.during(|| device.write(parts)))
                .map_err(|e| if device.is_disconnected() { gone() } else { e })
        })
    }

    /// The same for a mount that can outlive this process.
    pub(crate) fn through(writers: &Arc<Isolated>, writebacks: Writebacks) -> io::Result<Self> {
        let writers = Arc::downgrade(writers);
        Self::start_with(writebacks, move |message, sleeper| {
            let gone = || io::Error::from_raw_os_error(libc::ENODEV);
            let writers = writers.upgrade().ok_or_else(gone)?;
            let write =
                |parts: &[io::IoSlice<'_>]| writers.write(parts.iter().flat_map(|part| part.iter().copied()).collect(), sleeper.clone());
            with_bytes(message, write).map_err(|e| if writers.device.is_disconnected() { gone() } else { e })
        })
    }

    fn start_with(
        writebacks: Writebacks,
        write: impl Fn(&Message, &Sleeper) -> io::Result<()> + Clone + Send + Sync + 'static,
    ) -> io::Result<Self> {
        let sent = writebacks.clone();
        let notifier = Self::start(move |message, sleeper| {
            write(message, sleeper)?;
            if let Message::Inode { node, offset: 0.., .. } = message {
                sent.wait_for_sent(*node);
            }
            Ok(())
        })?;
        Ok(Self { writebacks, ..notifier })
    }

    /// Completes when the filesystem has the mapped pages of `node` that the kernel was writing back during an invalidation.
    pub fn written_back(&self, node: NodeId) -> BoxFuture<'static, ()> {
        let writebacks = self.writebacks.clone();
        Box::pin(async move {
            if writebacks.can_be_late() {
                // It fails only when the runtime shuts down.
                let _ = tokio::task::spawn_blocking(move || writebacks.wait_for_all(node)).await;
            }
        })
    }

    fn start(write: impl Fn(&Message, &Sleeper) -> io::Result<()> + Clone + Send + Sync + 'static) -> io::Result<Self> {
        Ok(Self {
            inodes: Writers::start(write.clone(), INODE_WRITERS_MAX)?,
            names: Writers::start(write, 1)?,
            writebacks: Writebacks::default(),
        })
    }

    /// [`Notify::inval_inode`], with a way to see that it sleeps in the kernel.
    pub fn inval_pages(&self, node: NodeId, offset: i64, len: i64) -> (BoxFuture<'static, NotifyResult>, Sleeper) {
        let sleeper = Sleeper::default();
        (self.send_as(Message::Inode { node, offset, len }, sleeper.clone()), sleeper)
    }

    /// Drops a name and the unused ones below it, and detaches their mounts. Takes the directory's lock.
    pub fn drop_entry(&self, parent: NodeId, name: Bytes) -> BoxFuture<'static, NotifyResult> {
        self.send(Message::DropEntry { parent, name })
    }

    fn send(&self, message: Message) -> BoxFuture<'static, NotifyResult> {
        self.send_as(message, Sleeper::default())
    }

    fn send_as(&self, message: Message, sleeper: Sleeper) -> BoxFuture<'static, NotifyResult> {
        let queue = match message {
            // A lookup waits for a dropped name, and an earlier expiry may be waiting for that lookup's lock.
            Message::Inode { .. } | Message::DropEntry { .. } => self.inodes.clone(),
            Message::Entry { .. } => self.names.clone(),
        };
        Box::pin(async move {
            let (tx, rx) = oneshot::channel();
            queue.send((message, sleeper, tx)).await.map_err(|_| NotifyError::Gone)?;
            rx.await.unwrap_or(Err(NotifyError::Gone))
        })
    }
}

impl Notify for Notifier {
    fn inval_inode(&self, node: NodeId, offset: i64, len: i64) -> BoxFuture<'static, NotifyResult> {
        self.send(Message::Inode { node, offset, len })
    }

    fn inval_entry(&self, parent: NodeId, name: Bytes) -> BoxFuture<'static, NotifyResult> {
        self.send(Message::Entry { parent, name })
    }
}

/// Drops the attributes of `node`, and its pages or listing if `with_contents`. Without pages, it waits for no request.
pub(crate) fn inval_directly(device: &DevFd, node: NodeId, with_contents: bool) {
    // The kernel may have forgotten the node, or the mount may be over.
    let _ = with_bytes(&Message::Inode { node, offset: if with_contents { 0 } else { -1 }, len: 0 }, |parts| device.write(parts));
}

fn outcome(result: io::Result<()>) -> NotifyResult {
    let Err(e) = result else { return Ok(()) };
    match e.raw_os_error().unwrap_or(libc::EIO) {
        libc::ENOENT => Ok(()),
        libc::ENODEV | libc::ENOTCONN | libc::ECONNABORTED | libc::EBADF => Err(NotifyError::Gone),
        libc::ENOSYS | libc::EOPNOTSUPP => Err(NotifyError::Unsupported),
        errno => Err(NotifyError::Refused(errno)),
    }
}

/// Hands the runs of bytes of a notification to `write`.
fn with_bytes(message: &Message, write: impl FnOnce(&[io::IoSlice<'_>]) -> io::Result<()>) -> io::Result<()> {
    let head = |len: usize, code: i32| OutHeader { len: (16 + len) as u32, error: code, unique: 0 };
    match message {
        Message::Inode { node, offset, len } => {
            let body = InvalInodeOut { ino: node.0, off: *offset, len: *len };
            let h = head(24, notify::INVAL_INODE);
            write(&[io::IoSlice::new(h.as_bytes()), io::IoSlice::new(body.as_bytes())])
        }
        Message::Entry { parent, name } | Message::DropEntry { parent, name } => {
            let flags = if matches!(message, Message::Entry { .. }) { notify::EXPIRE_ONLY } else { 0 };
            let body = InvalEntryOut { parent: parent.0, namelen: name.len() as u32, flags };
            let h = head(16 + name.len() + 1, notify::INVAL_ENTRY);
            write(&[io::IoSlice::new(h.as_bytes()), io::IoSlice::new(body.as_bytes()), io::IoSlice::new(name), io::IoSlice::new(&[0])])
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rt() -> tokio::runtime::Runtime {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap()
    }

    #[test]
    fn notifications_are_written_in_order_and_not_cached_is_success() {
        let seen = Arc::new(Mutex::new(Vec::new()));
        let log = seen.clone();
        let n = Notifier::start(move |m, _| {
            log.lock().push(m.clone());
            Err(io::Error::from_raw_os_error(libc::ENOENT))
        })
        .unwrap();
        rt().block_on(async {
            n.inval_inode(NodeId(5), -1, 0).await.unwrap();
            n.inval_entry(NodeId(1), Bytes::from_static(b"x")).await.unwrap();
        });
        let seen = seen.lock();
        assert_eq!(seen.len(), 2);
        assert_eq!(seen[1], Message::Entry { parent: NodeId(1), name: Bytes::from_static(b"x") });
    }

    #[test]
    fn a_blocked_invalidation_does_not_delay_other_inodes() {
        let all_inside = Arc::new(std::sync::Barrier::new(3));
        let n = Notifier::start(move |_, _| {
            all_inside.wait();
            Ok(())
        })
        .unwrap();
        let invalidate = |node| n.inval_inode(NodeId(node), 0, 0);
        rt().block_on(async { tokio::try_join!(invalidate(2), invalidate(3), invalidate(4)) }).unwrap();
    }

    #[test]
    fn the_end_of_the_mount_ends_the_notifier_and_every_waiter() {
        let n = Notifier::start(|_, _| Err(io::Error::from_raw_os_error(libc::ENODEV))).unwrap();
        rt().block_on(async {
            assert_eq!(n.inval_inode(NodeId(5), 0, 0).await, Err(NotifyError::Gone));
            assert_eq!(n.inval_inode(NodeId(5), 0, 0).await, Err(NotifyError::Gone));
        });
    }
}
