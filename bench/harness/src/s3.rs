//! `holdfast bench s3`: PUT, GET, list and delete on several endpoints in turns.
//!
//! All keys are below a random prefix. The cleanup deletes the keys that the run generated, and never the results of a listing.

mod address;
mod client;
mod objects;
pub(crate) mod response;

pub use address::Address;
pub use client::{Client, Endpoint, Keys, Payload};

use crate::background::Background;
use crate::cell::{Cell, Sample, rotation};
use crate::daemon::drop_caches_in;
use crate::options::{Common, Named, check_data, check_unique, select, values_of};
use crate::process::Stop;
use crate::results::{Benchmark, Row};
use crate::session::Session;
use crate::target::{evict, sync_filesystem};
use anyhow::{Context, ensure};
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_base::real::random_bytes;
use objects::{Burst, Objects};
use std::path::PathBuf;
use std::time::Duration;

pub struct S3Options {
    pub endpoints: Vec<Endpoint>,
    /// Local directories in which the servers store their data. Cold reads need one for each endpoint.
    pub server_data: Vec<Named<PathBuf>>,
    pub jobs: Vec<String>,
    pub runtime: Duration,
    /// The longest wait for the background work of an endpoint with `server_data`. Zero skips the wait.
    pub settle: Duration,
    /// Replaces each job's number of clients.
    pub clients: Option<u32>,
    /// The small objects that a round reads, lists or deletes.
    pub objects: u64,
    pub unsigned_payload: bool,
    /// Skips the cleanup.
    pub keep: bool,
}

#[derive(Clone, Copy)]
enum Request {
    Put,
    Get,
    /// Reads each object once, after the caches were emptied.
    ColdGet,
    List,
    Delete,
}

#[derive(Clone, Copy)]
struct Job {
    name: &'static str,
    title: &'static str,
    request: Request,
    /// An index into [`SIZES`].
    size: usize,
    clients: u32,
}

/// Object sizes, each with the divisor of `--objects` for its working set.
const SIZES: [(usize, u64); 3] = [(4 << 10, 1), (64 << 10, 1), (4 << 20, 16)];
const PAGE_KEYS: u64 = 1000;
const JOBS: [Job; 8] = [
    Job { name: "put-4k", title: "PUT 4 KiB", request: Request::Put, size: 0, clients: 16 },
    Job { name: "put-64k", title: "PUT 64 KiB", request: Request::Put, size: 1, clients: 16 },
    Job { name: "put-4m", title: "PUT 4 MiB", request: Request::Put, size: 2, clients: 4 },
    Job { name: "get-4k", title: "GET 4 KiB", request: Request::Get, size: 0, clients: 16 },
    Job { name: "get-4m", title: "GET 4 MiB", request: Request::Get, size: 2, clients: 4 },
    Job { name: "get-4m-cold", title: "cold GET 4 MiB", request: Request::ColdGet, size: 2, clients: 4 },
    Job { name: "list", title: "ListObjectsV2", request: Request::List, size: 0, clients: 4 },
    Job { name: "delete", title: "DELETE", request: Request::Delete, size: 0, clients: 16 },
];

pub fn s3(common: Common, options: S3Options) -> anyhow::Result<()> {
    let mut jobs = select(JOBS.to_vec(), &options.jobs, |job| job.name)?;
    let names: Vec<&str> = options.endpoints.iter().map(|endpoint| endpoint.name.as_str()).collect();
    check_unique(names.iter().copied())?;
    check_data("--server-data", &options.server_data, &names)?;

    if options.jobs.is_empty() && options.server_data.is_empty() {
        jobs.retain(|job| !matches!(job.request, Request::ColdGet));
    }
    if jobs.iter().any(|job| matches!(job.request, Request::ColdGet)) {
        for name in names {
            ensure!(!values_of(&options.server_data, name).is_empty(), "get-4m-cold needs --server-data NAME=DIR for the endpoint {name}");
        }
    }

    let payloads = SIZES.map(|(bytes, _)| Payload::random(bytes)).map(|p| if options.unsigned_payload { p.unsigned() } else { p });
    let mut sets = Vec::new();
    for endpoint in &options.endpoints {
        let mut id = [0; 8];
        random_bytes(&mut id);
        let prefix = format!("holdfast-bench-{}/", hex(&id));
        Client::connect(endpoint).and_then(|mut client| client.list(&prefix, 1)).with_context(|| endpoint.name.clone())?;
        sets.push(std::array::from_fn(|size| Objects::new(endpoint, format!("{prefix}{}/", SIZES[size].0), &payloads[size])));
    }

    let mut session = Session::start(common)?;
    session.environment.round_seconds = options.runtime.as_secs_f64().ceil() as u32;
    session.setting("runtime", format!("{:?}", options.runtime));
    if !options.server_data.is_empty() {
        session.setting("settle", format!("{:?}", options.settle));
    }
    session.setting("objects", options.objects);
    session.setting("unsigned-payload", options.unsigned_payload);
    session.progress.plan(options.runtime.as_secs_f64() * f64::from(session.common.rounds) * (jobs.len() * sets.len()) as f64);

    let servers: Vec<LocalServer> = options.endpoints.iter().map(|endpoint| LocalServer::of(endpoint, &options, &session.common)).collect();
    let rows: anyhow::Result<Vec<Row>> = jobs.iter().map(|job| measure(&mut session, job, &mut sets, &servers, &options)).collect();

    session.progress.label("deleting the objects".into());
    for objects in sets.iter_mut().flatten().filter(|_| !options.keep) {
        if let Err(error) = objects.delete(Burst { clients: 16, requests: u64::MAX, runtime: Duration::MAX, stop: &Stop::default() }) {
            session.failures.push(format!("objects remain below {} on {}: {error:#}", objects.prefix, objects.endpoint.name));
        }
    }

    let rows = rows.inspect_err(|_| session.failures.iter().for_each(|failure| eprintln!("{failure}")))?;
    session.finish(Benchmark::S3, rows)
}

/// What `--server-data` tells about an endpoint.
struct LocalServer {
    name: String,
    data: Vec<PathBuf>,
    /// One for each directory in which Holdfast runs.
    background: Vec<Background>,
}

impl LocalServer {
    fn of(endpoint: &Endpoint, options: &S3Options, common: &Common) -> LocalServer {
        let data = values_of(&options.server_data, &endpoint.name);
        let background = data.iter().filter_map(|dir| Background::in_directory(&common.binary, dir, &common.stop)).collect();
        LocalServer { name: endpoint.name.clone(), data, background }
    }

    fn settle(&self, timeout: Duration, session: &mut Session) -> anyhow::Result<()> {
        let wait = || {
            self.data.iter().try_for_each(|dir| sync_filesystem(dir))?;
            self.background.iter().try_fold(true, |ended, background| Ok(background.wait(timeout)? && ended))
        };
        if self.data.is_empty() { Ok(()) } else { session.settle(&self.name, timeout, wait).map(drop) }
    }
}

fn measure(
    session: &mut Session,
    job: &Job,
    sets: &mut [[Objects<'_>; SIZES.len()]],
    servers: &[LocalServer],
    options: &S3Options,
) -> anyhow::Result<Row> {
    let (clients, stop) = (options.clients.unwrap_or(job.clients), session.common.stop.clone());
    let burst = Burst { clients, requests: u64::MAX, runtime: options.runtime, stop: &stop };
    let needed = match job.request {
        Request::Put => 0,
        Request::List => options.objects.min(PAGE_KEYS),
        Request::Get | Request::ColdGet | Request::Delete => options.objects.div_ceil(SIZES[job.size].1),
    };

    let title = format!("{}, {clients} clients", job.title);
    let row = Row { job: job.name.into(), title, unit: "objects/s".into(), depth: clients, ..Row::default() };
    let mut cell = Cell::new(row, options.runtime.as_secs_f64());

    for round in 0..session.common.rounds {
        for index in rotation(round, sets.len()) {
            let objects = &mut sets[index][job.size];
            let (endpoint, server) = (objects.endpoint, &servers[index]);
            session.turn(&mut cell, &endpoint.name, |session| {
                objects.put(Burst { requests: needed.saturating_sub(objects.count()), runtime: Duration::MAX, ..burst })?;
                server.settle(options.settle, session)?;
                if matches!(job.request, Request::ColdGet) {
                    for dir in &server.data {
                        drop_caches_in(&session.common.binary, dir, &stop)?;
                        evict(dir);
                    }
                }

                let sample = Sample::observe(Some(&endpoint.pids[..]).filter(|pids| !pids.is_empty()), || {
                    Ok(match job.request {
                        Request::Put => objects.put(burst)?.sample("request", 1),
                        Request::Get => objects.get(burst, needed)?.sample("request", 1),
                        Request::ColdGet => objects.get(Burst { requests: needed, ..burst }, needed)?.sample("request", 1),
                        Request::List => objects.list(burst, needed)?.sample("request", needed),
                        Request::Delete => objects.delete(Burst { requests: needed, ..burst })?.sample("request", 1),
                    })
                })?;
                server.settle(options.settle, session)?;
                Ok(sample)
            })?;
        }
    }
    Ok(cell.finish())
}
