//! The loop against a kernel made of a socket pair: what no real kernel would send, and more writes than there are buffers.

use super::fd::DevFd;
use super::inflight::InFlight;
use super::recv::Got;
use super::serve::Loop;
use crate::decode::{Body, Request};
use crate::filesystem::{Answer, Context, Filesystem, Forget};
use crate::op::{NodeId, Op};
use crate::reply::Reply;
use crate::wire::{ForgetIn, InHeader, WriteIn, opcode};
use crate::writebacks::Progress;
use bytes::Bytes;
use parking_lot::Mutex;
use std::io::IoSlice;
use std::os::fd::{FromRawFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use zerocopy::IntoBytes;

/// Keeps the data of every write until the gate opens.
struct Keeper {
    gate: Semaphore,
    kept: Mutex<Vec<Bytes>>,
    forgotten: Mutex<Vec<u64>>,
}

impl Filesystem for Keeper {
    fn handle(&self, _: Context, op: Op) -> Answer<'_> {
        let w = match op {
            Op::Write(w) => w,
            Op::Syncfs => return Answer::Ready(Reply::Empty),
            _ => return Answer::Ready(Reply::Err(libc::ENOENT)),
        };
        let len = w.data.len() as u32;
        self.kept.lock().push(w.data);
        Answer::Later(Box::pin(async move {
            let _permit = self.gate.acquire().await;
            Reply::Written(len)
        }))
    }
    fn forget(&self, items: &[Forget]) {
        self.forgotten.lock().extend(items.iter().map(|f| f.lookups));
    }
}

fn pair() -> (DevFd, DevFd) {
    let mut fds = [0; 2];
    // SAFETY: room for two descriptors.
    let rc = unsafe { libc::socketpair(libc::AF_UNIX, libc::SOCK_SEQPACKET | libc::SOCK_CLOEXEC, 0, fds.as_mut_ptr()) };
    assert_eq!(rc, 0);
    // SAFETY: the loop's end, which must not block; both are nobody else's.
    unsafe {
        libc::fcntl(fds[0], libc::F_SETFL, libc::O_NONBLOCK);
        (DevFd::from(OwnedFd::from_raw_fd(fds[0])), DevFd::from(OwnedFd::from_raw_fd(fds[1])))
    }
}

fn send(kernel: &DevFd, code: u32, unique: u64, parts: &[&[u8]]) {
    let len = 40 + parts.iter().map(|p| p.len()).sum::<usize>();
    let head = InHeader { len: len as u32, opcode: code, unique, nodeid: 9, uid: 0, gid: 0, pid: 0, total_extlen: 0, padding: 0 };
    let mut all = vec![IoSlice::new(head.as_bytes())];
    all.extend(parts.iter().map(|p| IoSlice::new(p)));
    kernel.write(&all).unwrap();
}

/// A reply's number and error.
fn answer(kernel: &DevFd) -> (u64, i32) {
    let mut buf = [0; 4096];
    let n = kernel.read(&mut buf).unwrap();
    assert!(n >= 16);
    (u64::from_ne_bytes(buf[8..16].try_into().unwrap()), i32::from_ne_bytes(buf[4..8].try_into().unwrap()))
}

/// Runs the loop on this thread against `kernel` on another, until it destroys the mount.
fn against(fs: Arc<Keeper>, kernel: impl FnOnce(&DevFd) + Send + 'static) {
    let (ours, theirs) = pair();
    let script = std::thread::spawn(move || {
        kernel(&theirs);
        send(&theirs, opcode::DESTROY, 1 << 40, &[]);
        assert_eq!(answer(&theirs), (1 << 40, 0));
    });
    let rt = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let served = Loop {
        fd: Arc::new(ours),
        filesystem: fs,
        max_write: 128 << 10,
        slots: 128,
        colocate: false,
        awaits_outage: false,
        restart: Default::default(),
        host_point: None,
    };
    let ended = rt.block_on(async { tokio::time::timeout(Duration::from_secs(30), served.run(&[])).await });
    ended.expect("the loop ends").expect("in order");
    script.join().unwrap();
}

fn keeper() -> Arc<Keeper> {
    Arc::new(Keeper { gate: Semaphore::new(0), kept: Mutex::default(), forgotten: Mutex::default() })
}

#[test]
fn malformed_and_unknown_requests_are_answered_and_the_loop_goes_on() {
    let fs = keeper();
    against(fs.clone(), |k| {
        send(k, opcode::LOOKUP, 1, &[b"no end"]);
        assert_eq!(answer(k), (1, -libc::EIO));
        send(k, 3999, 2, &[]);
        assert_eq!(answer(k), (2, -libc::ENOSYS));
        // Too short to be answered.
        k.write(&[IoSlice::new(&[0; 12])]).unwrap();
        send(k, opcode::FORGET, 3, &[ForgetIn { nlookup: 5 }.as_bytes()]);
        send(k, opcode::INTERRUPT, 4, &[&77u64.to_ne_bytes()]);
        send(k, opcode::LOOKUP, 5, &[b"name\0"]);
        assert_eq!(answer(k), (5, -libc::ENOENT));
    });
    assert_eq!(fs.forgotten.lock()[..], [5]);
}

#[test]
fn more_large_writes_than_buffers_all_arrive_aligned_and_none_waits_for_another() {
    const WRITES: u64 = 50;
    let fs = keeper();
    let seen = fs.clone();
    against(fs.clone(), move |k| {
        for i in 0..WRITES {
            let size = if i % 10 == 0 { 4096 } else { 64 << 10 };
            let w = WriteIn { fh: 0, offset: 0, size, write_flags: 0, lock_owner: 0, flags: 0, padding: 0 };
            send(k, opcode::WRITE, i, &[w.as_bytes(), &vec![i as u8; size as usize]]);
        }
        // Still served while all of them wait.
        send(k, opcode::LOOKUP, 1000, &[b"name\0"]);
        assert_eq!(answer(k), (1000, -libc::ENOENT));
        assert_eq!(seen.kept.lock().len() as u64, WRITES);
        seen.gate.add_permits(1);
        let mut done: Vec<u64> = (0..WRITES).map(|_| answer(k).0).collect();
        done.sort_unstable();
        assert_eq!(done, (0..WRITES).collect::<Vec<_>>());
    });
    for (i, data) in fs.kept.lock().iter().enumerate() {
        assert!((data.as_ptr() as usize).is_multiple_of(4096));
        assert!(data.iter().all(|b| *b == i as u8), "write {i} kept its bytes");
    }
}

/// Notes the thread that handles each request.
#[derive(Default)]
struct Threads(Mutex<Vec<String>>);

impl Filesystem for Threads {
    fn handle(&self, _: Context, _: Op) -> Answer<'_> {
        self.0.lock().push(std::thread::current().name().unwrap().into());
        Answer::Ready(Reply::Empty)
    }
}

#[test]
fn large_writes_go_round_the_threads_and_other_requests_return_to_the_data_thread() {
    let helpers = ["second", "third"]
        .map(|name| tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name(name).enable_all().build().unwrap());
    let handles = helpers.each_ref().map(|runtime| runtime.handle().clone());
    let ((ours, kernel), fs) = (pair(), Arc::new(Threads::default()));
    let served = Loop {
        fd: Arc::new(ours),
        filesystem: fs.clone(),
        max_write: 128 << 10,
        slots: 128,
        colocate: false,
        awaits_outage: false,
        restart: Default::default(),
        host_point: None,
    };
    let home = holdfast_objstore_base::real::runtime::spawn_thread("home", move || async move { served.run(&handles).await }).unwrap();
    let write = |size: u32| {
        let w = WriteIn { fh: 0, offset: 0, size, write_flags: 0, lock_owner: 0, flags: 0, padding: 0 };
        send(&kernel, opcode::WRITE, 1, &[w.as_bytes(), &vec![0; size as usize]]);
        assert_eq!(answer(&kernel), (1, 0));
    };
    [96 << 10, 96 << 10, 96 << 10, 96 << 10, 4096, 96 << 10].into_iter().for_each(write);
    // A helper thread is the listener now.
    send(&kernel, opcode::DESTROY, 2, &[]);
    assert_eq!(answer(&kernel), (2, 0));
    home.join().unwrap().unwrap().unwrap();
    assert_eq!(fs.0.lock()[..], ["home", "second", "third", "home", "home", "home", "home"]);
}

#[test]
fn an_end_of_the_device_ends_the_loop_with_an_error() {
    let (ours, theirs) = pair();
    drop(theirs);
    let rt = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let served = Loop {
        fd: Arc::new(ours),
        filesystem: keeper(),
        max_write: 128 << 10,
        slots: 128,
        colocate: false,
        awaits_outage: false,
        restart: Default::default(),
        host_point: None,
    };
    let ended = rt.block_on(async { tokio::time::timeout(Duration::from_secs(30), served.run(&[])).await });
    assert!(ended.expect("the loop ends").is_err());
}

#[tokio::test]
async fn an_abandoned_write_ends_before_later_ones_start_and_an_unstarted_one_is_dropped() {
    let ((ours, kernel), fs) = (pair(), keeper());
    let metrics = crate::Metrics::default();
    let requests = InFlight::new(super::relay::Relay::new(Arc::new(ours), &[]).unwrap(), 128 << 10, 128, metrics.clone());
    let write = |unique: u8| {
        let w = WriteIn { fh: 0, offset: 0, size: 1, write_flags: 0, lock_owner: 0, flags: 0, padding: 0 };
        send(&kernel, opcode::WRITE, unique.into(), &[w.as_bytes(), &[unique]]);
        requests.read_backlog();
        let Got::Request(Ok(Request { context, body: Body::Op(op, _) })) = requests.next() else { panic!("no request") };
        let Answer::Later(work) = requests.start(&*fs, context, op) else { panic!("no future") };
        work
    };
    let started = write(1);
    requests.abandon(1, libc::EINTR);
    let (unstarted, mut later) = (write(2), write(3));
    requests.abandon(2, libc::EINTR);
    assert_eq!([answer(&kernel), answer(&kernel)], [(1, -libc::EINTR), (2, -libc::EINTR)]);
    assert!(requests.finish(&*fs, 2, unstarted.await).is_none());
    fs.gate.add_permits(1);
    requests.forget(&*fs, &[Forget { node: NodeId(9), lookups: 4 }]);
    assert!(futures::poll!(&mut later).is_pending());
    assert!(fs.forgotten.lock().is_empty());
    assert!(requests.finish(&*fs, 1, started.await).is_none());
    assert!(matches!(requests.finish(&*fs, 3, later.await), Some(Reply::Written(1))));
    assert_eq!((fs.kept.lock().concat(), fs.forgotten.lock().clone()), (vec![1, 3], vec![4]));
    let timed = Vec::from_iter(metrics.table().snapshots().map(|(op, taken)| (op, taken.count(), taken.errors)));
    assert_eq!(timed, [("write", 3, 0)]);
}

#[test]
fn write_back_is_done_only_when_the_kernel_can_hold_nothing_back() {
    let ((ours, kernel), fs) = (pair(), keeper());
    let requests = InFlight::new(super::relay::Relay::new(Arc::new(ours), &[]).unwrap(), 128 << 10, 2, fs.metrics());
    let write = |unique, write_flags| {
        let write = WriteIn { fh: 1, offset: 0, size: 1, write_flags, lock_owner: 0, flags: 0, padding: 0 };
        send(&kernel, opcode::WRITE, unique, &[write.as_bytes(), b"x"]);
    };
    let progress = || [9, 10].map(|node| requests.writeback_progress(NodeId(node)));
    write(1, 0);
    assert_eq!(progress(), [Progress::Done; 2]);
    write(2, crate::flags::WRITE_CACHE);
    assert_eq!(progress(), [Progress::Unanswered, Progress::Unknown]);
    let replying = requests.replying();
    requests.finish(&*fs, 2, Reply::Written(1));
    assert_eq!(progress(), [Progress::Unknown; 2]);
    drop(replying);
    assert_eq!(progress(), [Progress::Done; 2]);
}
