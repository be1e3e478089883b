//! A numbered set of equal objects on one endpoint, and parallel requests on it.

use super::client::{Client, Endpoint, Payload};
use crate::process::Stop;
use crate::recorder::Recorder;
use anyhow::{anyhow, ensure};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

/// A burst ends after `requests`, or when `runtime` has passed and each client has made a request.
#[derive(Clone, Copy)]
pub struct Burst<'a> {
    pub clients: u32,
    pub requests: u64,
    pub runtime: Duration,
    pub stop: &'a Stop,
}

pub struct Objects<'a> {
    pub endpoint: &'a Endpoint,
    pub prefix: String,
    payload: &'a Payload,
    /// The objects `deleted..created` may exist.
    created: AtomicU64,
    deleted: u64,
}

impl<'a> Objects<'a> {
    pub fn new(endpoint: &'a Endpoint, prefix: String, payload: &'a Payload) -> Objects<'a> {
        Objects { endpoint, prefix, payload, created: AtomicU64::new(0), deleted: 0 }
    }

    pub fn count(&self) -> u64 {
        self.created.load(Relaxed) - self.deleted
    }

    /// Each directory has at most 1,000 keys, so that a faster server is not given a larger one.
    fn key(&self, number: u64) -> String {
        format!("{}{:06}/{:03}", self.prefix, number / 1000, number % 1000)
    }

    pub fn put(&self, burst: Burst<'_>) -> anyhow::Result<Recorder> {
        self.run(burst, &|client, _| client.put(&self.key(self.created.fetch_add(1, Relaxed)), self.payload))
    }

    /// Reads the first `count` objects repeatedly, in a scattered order.
    pub fn get(&self, burst: Burst<'_>, count: u64) -> anyhow::Result<Recorder> {
        const PRIME: u64 = 2_654_435_761;
        self.run(burst, &|client, number| client.get(&self.key(self.deleted + number.wrapping_mul(PRIME) % count), self.payload))
    }

    /// Lists `count` keys of the first directory.
    pub fn list(&self, burst: Burst<'_>, count: u64) -> anyhow::Result<Recorder> {
        self.run(burst, &|client, _| {
            let listed = client.list(&format!("{}000000/", self.prefix), count)?;
            ensure!(listed == count, "the listing has {listed} keys instead of {count}");
            Ok(())
        })
    }

    /// After a failure, all objects count as present, so that the cleanup tries them again.
    pub fn delete(&mut self, burst: Burst<'_>) -> anyhow::Result<Recorder> {
        let next = AtomicU64::new(self.deleted);
        let burst = Burst { requests: burst.requests.min(self.count()), ..burst };
        let recorder = self.run(burst, &|client, _| client.delete(&self.key(next.fetch_add(1, Relaxed))))?;
        self.deleted = next.into_inner();
        Ok(recorder)
    }

    fn run(&self, burst: Burst<'_>, request: &(dyn Fn(&mut Client<'_>, u64) -> anyhow::Result<()> + Sync)) -> anyhow::Result<Recorder> {
        let clients = (0..burst.requests.min(burst.clients.into())).map(|_| Client::connect(self.endpoint));
        let clients = clients.collect::<anyhow::Result<Vec<_>>>()?;
        let (next, failed, start) = (AtomicU64::new(0), AtomicBool::new(false), Instant::now());
        let work = &|mut client: Client<'_>| -> anyhow::Result<Recorder> {
            let mut recorder = Recorder::new(start);
            for number in std::iter::repeat_with(|| next.fetch_add(1, Relaxed)).take_while(|number| *number < burst.requests) {
                burst.stop.check()?;
                recorder.time(|| request(&mut client, number)).inspect_err(|_| failed.store(true, Relaxed))?;
                if failed.load(Relaxed) || start.elapsed() >= burst.runtime {
                    break;
                }
            }
            Ok(recorder)
        };
        std::thread::scope(|scope| {
            let threads: Vec<_> = clients.into_iter().map(|client| scope.spawn(move || work(client))).collect();
            let mut all = Recorder::new(start);
            for thread in threads {
                all.merge(thread.join().map_err(|_| anyhow!("a client thread panicked"))??);
            }
            Ok(all)
        })
    }
}
