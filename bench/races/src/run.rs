//! One run of a plan: its threads, its deadline and its first fault.

use crate::plan::Plan;
use crate::s3;
use holdfast_objstore_base::rng::Rng;
use std::fs::File;
use std::os::unix::fs::OpenOptionsExt;
use std::panic::Location;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};

/// A run that makes no change for this long has hung. An emulated machine stalls for many seconds.
const HANG: Duration = Duration::from_secs(90);
/// A slow machine runs past the deadline until it has made this many changes and checks.
const PROGRESS_MIN: u64 = 4;

/// A wrong result, or an error that a local filesystem would not return.
pub struct Fault(pub String);

pub type Result<T = ()> = std::result::Result<T, Fault>;

impl From<std::io::Error> for Fault {
    #[track_caller]
    fn from(error: std::io::Error) -> Self {
        Self(format!("{error} at {}", Location::caller()))
    }
}

/// Returns a fault with this message unless the condition holds.
#[macro_export]
macro_rules! require {
    ($condition:expr, $($message:tt)+) => {
        if !$condition {
            return Err($crate::run::Fault(format!($($message)+)));
        }
    };
}

pub struct Run {
    pub plan: Plan,
    pub dirs: Vec<PathBuf>,
    s3: Option<s3::Directory>,
    seed: u64,
    deadline: Instant,
    /// No thread starts a call in this time.
    pause: std::ops::Range<Instant>,
    changes: AtomicU64,
    checks: AtomicU64,
    is_over: AtomicBool,
    fault: OnceLock<Fault>,
}

/// One thread of a run.
pub struct Worker<'a> {
    pub run: &'a Run,
    /// Its number among the threads with the same job.
    pub number: usize,
    pub rng: Rng,
}

/// A job, and the number of threads that do it.
pub type Job<'a> = (usize, &'a (dyn Fn(&mut Worker<'_>) -> Result + Sync));

impl Run {
    pub fn new(plan: Plan, seed: u64, dirs: Vec<PathBuf>, s3: Option<s3::Directory>, duration: Duration) -> Self {
        let middle = Instant::now() + duration / 2;
        Self {
            plan,
            dirs,
            s3,
            seed,
            deadline: Instant::now() + duration,
            pause: middle..middle,
            changes: AtomicU64::new(0),
            checks: AtomicU64::new(0),
            is_over: AtomicBool::new(false),
            fault: OnceLock::new(),
        }
    }

    /// The pause lets the mounts downgrade their delegations, and the next calls race with that.
    pub fn with_pause(self, length: Duration) -> Self {
        Self { deadline: self.deadline + length, pause: self.pause.start..self.pause.start + length, ..self }
    }

    /// Prints the outcome, and returns whether the plan passed.
    pub fn execute(&self) -> bool {
        std::thread::scope(|scope| {
            let workload = scope.spawn(|| self.record((self.plan.workload.run)(self)));
            let mut changes = 0;
            let mut changed_at = Instant::now();
            while !workload.is_finished() {
                std::thread::sleep(Duration::from_millis(10));
                if std::mem::replace(&mut changes, self.changes.load(SeqCst)) != changes {
                    changed_at = Instant::now();
                }
                if changed_at.elapsed() > HANG {
                    println!("fault: a thread hangs");
                    std::process::exit(1);
                }
                if Instant::now() > self.deadline && changes.min(self.checks.load(SeqCst)) >= PROGRESS_MIN {
                    self.is_over.store(true, SeqCst);
                }
            }
        });
        println!("{} changes, {} checks", self.changes.load(SeqCst), self.checks.load(SeqCst));
        self.fault.get().inspect(|fault| println!("fault: {}", fault.0)).is_none()
    }

    fn record(&self, result: Result) {
        if let Err(fault) = result {
            self.fault.get_or_init(|| fault);
            self.is_over.store(true, SeqCst);
        }
    }

    /// Returns when all threads have ended.
    pub fn in_parallel(&self, jobs: &[Job<'_>]) {
        let mut seeds = Rng::new(self.seed);
        std::thread::scope(|scope| {
            for &(count, job) in jobs {
                for number in 0..count {
                    let mut worker = Worker { run: self, number, rng: Rng::new(seeds.next_u64()) };
                    scope.spawn(move || self.record(job(&mut worker)));
                }
            }
        });
    }

    /// The path of `name` on a mount. The numbers of mounts wrap around.
    pub fn path(&self, mount: usize, name: &str) -> PathBuf {
        self.dirs[mount % self.dirs.len()].join(name)
    }

    pub fn s3(&self) -> Result<&s3::Directory> {
        self.s3.as_ref().ok_or_else(|| Fault("the plan needs --s3".into()))
    }

    pub fn count_change(&self) {
        self.changes.fetch_add(1, SeqCst);
    }

    pub fn count_check(&self) {
        self.checks.fetch_add(1, SeqCst);
    }
}

impl Worker<'_> {
    /// Pauses for up to `micros`, and returns whether the run continues.
    pub fn continues_after(&mut self, micros: u64) -> bool {
        if micros > 0 {
            std::thread::sleep(Duration::from_micros(self.rng.below(micros)));
        }
        let now = Instant::now();
        if self.run.pause.contains(&now) {
            std::thread::sleep(self.run.pause.end - now);
        }
        !self.run.is_over.load(SeqCst)
    }

    pub fn call(&mut self, role: &str) -> &'static str {
        self.run.plan.call(role, &mut self.rng)
    }

    /// The mount through which this thread makes changes.
    pub fn writing_mount(&self) -> usize {
        if self.run.plan.has("one-mount-writes") { 0 } else { self.number }
    }
}

/// Opens a file with the `O_*` flags of open(2).
pub fn open(path: &Path, flags: i32) -> std::io::Result<File> {
    let access = flags & libc::O_ACCMODE;
    File::options().read(access != libc::O_WRONLY).write(access != libc::O_RDONLY).custom_flags(flags).mode(0o644).open(path)
}

pub fn list(dir: &Path) -> std::io::Result<()> {
    std::fs::read_dir(dir)?.try_for_each(|entry| entry.map(drop))
}
