//! A mount whose process is killed while a notification waits for a page.

use crate::life::until;
use crate::notify::One;
use crate::rig::{abort, can_mount, is_mounted};
use holdfast_fs_fuse::{Answer, Context, Filesystem, MountError, MountOptions, NodeId, Notify, Op, check_mountpoint, mount};
use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;

/// With this variable, the test is the serving process.
const POINT: &str = "ORPHAN_MOUNT_POINT";

#[derive(Default)]
struct UnansweredReads {
    inner: One,
    reading: tokio::sync::Notify,
}

impl Filesystem for UnansweredReads {
    fn handle(&self, context: Context, op: Op) -> Answer<'_> {
        if matches!(op, Op::Read(_)) {
            self.reading.notify_one();
            return Answer::Later(Box::pin(std::future::pending()));
        }
        self.inner.handle(context, op)
    }
}

struct AbortOnDrop(PathBuf);

impl Drop for AbortOnDrop {
    fn drop(&mut self) {
        abort(&self.0);
    }
}

async fn serve(point: PathBuf) {
    let filesystem = Arc::new(UnansweredReads::default());
    let mut mounted = mount(&MountOptions::at(point), filesystem.clone()).unwrap();
    let (device, ..) = mounted.share().unwrap().unwrap();
    // It holds the device until the test closes its input.
    let mut supervisor = Command::new("cat").stdout(device).spawn().unwrap();
    let notifier = mounted.notifier();
    tokio::spawn(async move {
        filesystem.reading.notified().await;
        let _ = notifier.inval_inode(NodeId(2), 0, 0).await;
    });
    let _ = mounted.run().await;
    supervisor.wait().unwrap();
}

fn is_blocked_notifier(thread: &Path) -> bool {
    let read = |name: &str| fs::read_to_string(thread.join(name)).unwrap_or_default();
    read("syscall").starts_with(&format!("{} ", libc::SYS_write)) && read("stat").contains("(fuse-notify) D")
}

/// Linux 7.3 ends the wait of an invalidation when its process is killed.
fn waits_killably(thread: &Path) -> bool {
    fs::read_to_string(thread.join("stack")).is_ok_and(|stack| stack.contains("invalidate_inode_pages2_range_killable"))
}

#[test]
#[ignore = "full: waits twice for a silent mount"]
fn a_killed_mount_is_aborted_once_its_supervisor_is_gone() {
    if !can_mount() {
        return;
    }
    if let Some(point) = std::env::var_os(POINT) {
        holdfast_objstore_base::real::runtime::spawn_thread("test-mount", move || serve(point.into())).unwrap().join().unwrap().unwrap();
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let _cleanup = AbortOnDrop(dir.path().into());
    let arguments = ["--ignored", "--exact", "orphan::a_killed_mount_is_aborted_once_its_supervisor_is_gone"];
    let mut command = Command::new(std::env::current_exe().unwrap());
    let mut server = command.args(arguments).env(POINT, dir.path()).stdin(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    let (supervisor_input, process) = (server.stdin.take(), PathBuf::from(format!("/proc/{}", server.id())));
    until("it mounts", || is_mounted(dir.path()));
    let mut reader = Command::new("cat").arg(dir.path().join("f")).stderr(Stdio::null()).spawn().unwrap();
    let threads = || fs::read_dir(process.join("task")).unwrap().flatten().map(|task| task.path());
    until("the notification waits", || threads().any(|thread| is_blocked_notifier(&thread)));

    let is_killable = threads().any(|thread| waits_killably(&thread));
    server.kill().unwrap();
    until("the main thread ends", || fs::read_to_string(process.join("stat")).unwrap().contains(") Z "));
    if is_killable {
        server.wait().unwrap();
    }

    let options = MountOptions::at(dir.path());
    assert!(matches!(check_mountpoint(&options), Err(MountError::Busy(_))));
    assert_eq!((server.try_wait().unwrap().is_some(), reader.try_wait().unwrap()), (is_killable, None));

    drop(supervisor_input);
    until("the mount point is usable", || check_mountpoint(&options).is_ok());
    assert_eq!(server.wait().unwrap().signal(), Some(libc::SIGKILL));
    assert_eq!(reader.wait().unwrap().code(), Some(1));
    assert!(is_mounted(dir.path()), "the dead mount keeps programs out of the directory below it");
    drop(mount(&options, Arc::new(One::default())).unwrap());
}
