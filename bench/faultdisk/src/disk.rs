//! The disk itself: its medium, its pace, and what it has been told to do.
//!
//! Model: a disk with a volatile write cache. A write is durable once a flush (fsync) that was
//! received after it completed.

use crate::Res;
use crate::faults::Faults;
use crate::options::Options;
use crate::record::{self, F, W};
use crate::timer::{Job, Timer};
use std::fs::{File, OpenOptions};
use std::io::{BufWriter, Write};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub struct Disk {
    pub file: File,
    pub size: u64,
    log: Option<BufWriter<File>>,
    timer: Arc<Timer>,
    pub pace: Pace,
    pub faults: Faults,
    /// Power is off: every call fails.
    pub dead: bool,
    /// Calls are never answered.
    pub hang: bool,
    /// It lies: flushes are acknowledged, and what was written since it began to lie would not survive a cut. What stood there before, the
    /// oldest first.
    pub lie: Option<Vec<(u64, Vec<u8>)>>,
    /// Power goes off at this record number.
    pub cut_at: u64,
    pub hung: Vec<Job>,
    pub counts: Counts,
    /// What reading ctl shows, as it was when that was opened.
    pub status: String,
}

#[derive(Default)]
pub struct Counts {
    pub writes: u64,
    pub reads: u64,
    pub flushes: u64,
    pub records: u64,
}

/// How fast it is.
pub struct Pace {
    pub iops: f64,
    /// Bytes that count as one I/O, as cloud volumes count.
    unit: f64,
    pub bps: f64,
    pub lat: Duration,
    flush_lat: Duration,
    /// How far the device clock may lag: idle credit.
    burst: Duration,
    next_free: Instant,
}

impl Pace {
    fn new(o: &Options) -> Pace {
        let us = |k: &str| Duration::from_micros(o.num(k, 0.0) as u64);
        Pace {
            iops: o.num("iops", 0.0),
            unit: o.num("unit", 262144.0),
            bps: o.num("bps", 0.0),
            lat: us("lat_us"),
            flush_lat: us("flush_us"),
            burst: us("burst_us"),
            next_free: Instant::now(),
        }
    }

    /// When a call of so many bytes is due.
    pub fn call(&mut self, bytes: usize) -> Instant {
        let now = Instant::now();
        let mut cost = 0.0f64;
        if self.iops > 0.0 {
            cost = (bytes as f64 / self.unit).max(1.0) / self.iops;
        }
        if self.bps > 0.0 {
            cost = cost.max(bytes as f64 / self.bps);
        }
        let floor = now.checked_sub(self.burst).unwrap_or(now);
        let start = self.next_free.max(floor);
        self.next_free = start + Duration::from_secs_f64(cost);
        self.next_free.max(now + self.lat)
    }

    /// A flush waits for the device to drain, then pays its own latency.
    pub fn flush(&self) -> Instant {
        self.next_free.max(Instant::now()) + self.flush_lat
    }
}

impl Disk {
    /// `backing` is made, or made longer, as needed.
    pub fn open(backing: &str, size: u64, o: &Options) -> Res<Disk> {
        let file = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(backing)?;
        if file.metadata()?.len() < size {
            file.set_len(size)?;
        }
        let log = match o.word("log") {
            Some(p) => Some(BufWriter::with_capacity(1 << 20, File::create(p)?)),
            None => None,
        };
        let timer = Arc::new(Timer::default());
        let t = timer.clone();
        std::thread::spawn(move || t.run());
        Ok(Disk {
            file,
            size,
            log,
            timer,
            pace: Pace::new(o),
            faults: Faults::new(o.num("seed", 1.0) as u64),
            dead: false,
            hang: false,
            lie: None,
            cut_at: o.num("cut_at", 0.0) as u64,
            hung: vec![],
            counts: Counts::default(),
            status: String::new(),
        })
    }

    /// Puts bytes on the medium, and into the log.
    pub fn put(&mut self, off: u64, data: &[u8]) -> std::io::Result<()> {
        if let Some(before) = &mut self.lie {
            let mut old = vec![0; data.len()];
            self.file.read_exact_at(&mut old, off)?;
            before.push((off, old));
        }
        self.record(W, off, data);
        self.file.write_all_at(data, off)
    }

    pub fn flushed(&mut self) {
        if self.lie.is_none() {
            self.record(F, 0, &[]);
        }
    }

    /// The power goes while it lies: it holds what it held when it began to, and is honest from now on.
    pub fn forget(&mut self) -> std::io::Result<()> {
        let before = self.lie.take().unwrap_or_default();
        before.iter().rev().try_for_each(|(off, old)| self.file.write_all_at(old, *off))
    }

    pub fn record(&mut self, kind: u8, off: u64, data: &[u8]) {
        if let Some(l) = &mut self.log {
            record::append(l, kind, off, data).expect("log");
        }
        self.counts.records += 1;
        if self.cut_at != 0 && self.counts.records >= self.cut_at {
            self.dead = true;
            self.sync_log();
        }
    }

    pub fn sync_log(&mut self) {
        if let Some(l) = &mut self.log {
            l.flush().expect("log");
        }
    }

    /// Answers when it is due, or never.
    pub fn send(&mut self, due: Instant, job: Job) {
        if self.hang {
            self.hung.push(job);
        } else if due <= Instant::now() {
            job.fire();
        } else {
            self.timer.at(due, job);
        }
    }

    /// Everything that hung is answered.
    pub fn unhang(&mut self) {
        self.hang = false;
        std::mem::take(&mut self.hung).into_iter().for_each(Job::fire);
    }
}
