//! `holdfast bench serve`: the FUSE server of a passthrough or an emulated volume.
//!
//! It is a process of its own, like the mount it is compared with. A process that waits for its own FUSE server cannot be killed.

use crate::args::bench::Serve;
use crate::signals::Signals;
use holdfast_bench_harness::{Access, Emulator, Limits};
use holdfast_fs_fuse::passthrough::Passthrough;
use holdfast_fs_fuse::{Answer, Binding, Context, Filesystem, Forget, MountOptions, Op, Reply, flags, mount};
use holdfast_objstore_base::real::runtime::spawn_thread;
use std::path::Path;
use std::sync::Arc;
use tokio::sync::oneshot;

pub async fn run(args: Serve) -> anyhow::Result<()> {
    let mut signals = Signals::take()?;
    let (sender, mounted) = oneshot::channel();

    let thread = spawn_thread("pass", move || async move {
        let binding = if args.fuser { Binding::Fuser } else { Binding::Dev };
        let (fsname, allow_other) = ("holdfast-pass".into(), args.volume.is_some());
        let options = MountOptions { fsname, binding, allow_other, nosyncfs: true, ..MountOptions::at(&args.mount) };
        let passthrough = Passthrough::new(args.backing.clone())?;
        let filesystem: Arc<dyn Filesystem> = match args.volume {
            Some(limits) => Arc::new(Throttled::new(passthrough, limits, &args.backing)?),
            None => Arc::new(passthrough),
        };
        let mount = mount(&options, filesystem)?;
        drop(sender.send(mount.unmounter()));
        mount.run().await?;
        anyhow::Ok(())
    })?;

    let Ok(unmounter) = mounted.await else {
        return thread.join().map_err(|_| anyhow::anyhow!("the passthrough panicked"))??;
    };
    println!("ready");
    signals.any().await;
    unmounter.unmount().await?;
    Ok(())
}

/// Delays the replies of a passthrough.
struct Throttled {
    inner: Passthrough,
    emulator: Emulator<oneshot::Sender<()>>,
}

impl Throttled {
    fn new(inner: Passthrough, limits: Limits, backing: &Path) -> std::io::Result<Throttled> {
        // A device does not wait for a CPU, so this thread and the timer get real-time priority where that is permitted.
        // SAFETY: zero is valid for every field of the parameter, which outlives the call.
        unsafe {
            let mut parameter: libc::sched_param = std::mem::zeroed();
            parameter.sched_priority = 20;
            libc::sched_setscheduler(0, libc::SCHED_FIFO, &parameter);
        }
        Ok(Throttled { inner, emulator: Emulator::start(limits, backing)? })
    }
}

impl Filesystem for Throttled {
    fn handle(&self, context: Context, mut op: Op) -> Answer<'_> {
        let access = match &mut op {
            Op::Read(read) => Some(Access::Read { offset: read.offset, bytes: read.size.into() }),
            Op::Write(write) => Some(Access::Write { offset: write.offset, bytes: write.data.len() as u64 }),
            Op::Fsync(_) => Some(Access::Flush),
            Op::Open(open) => {
                // tmpfs refuses O_DIRECT before Linux 6.6.
                open.flags &= !libc::O_DIRECT;
                None
            }
            _ => None,
        };

        let delay = access.map(|access| {
            let (waiter, delay) = oneshot::channel();
            self.emulator.submit(access, waiter);
            delay
        });

        let answer = self.inner.handle(context, op);
        Answer::Later(Box::pin(async move {
            let mut reply = match answer {
                Answer::Ready(reply) => reply,
                Answer::Later(reply) => reply.await,
            };

            if let Reply::Opened(opened) = &mut reply {
                opened.flags = flags::FOPEN_DIRECT_IO | flags::FOPEN_PARALLEL_DIRECT_WRITES;
            }
            if let Some(delay) = delay {
                let _ = delay.await;
            }
            reply
        }))
    }

    fn forget(&self, items: &[Forget]) {
        self.inner.forget(items);
    }
}
