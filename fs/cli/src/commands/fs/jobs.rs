//! `holdfast bucket clone`, `delete --recursive` and `jobs`. The leader does the work, so these commands only watch it.

use crate::args::Removal;
use crate::output::human;
use crate::table::{self, printable};
use anyhow::{bail, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, Kind};
use holdfast_objstore_base::date;
use std::io::{IsTerminal, Write};
use std::time::{Duration, Instant};

const POLL_FIRST: Duration = Duration::from_millis(10);
const POLL_MAX: Duration = Duration::from_millis(500);
/// How often progress is printed if standard error is no terminal.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// The wait outlasts a failover, but not a cluster that has stopped.
const UNAVAILABLE_MAX: Duration = Duration::from_secs(60);

pub async fn clone(mut client: Client, request: api::CloneBucketRequest, shape: Option<String>, no_wait: bool) -> anyhow::Result<()> {
    let api::CloneBucketRequest { source, name, snapshot, .. } = request.clone();
    let source = snapshot.map_or(source.clone(), |snapshot| format!("the snapshot {snapshot} of {source}"));
    let other_cause = if shape.is_some() { ", or its source got a key that is no path" } else { "" };
    let id = match shape {
        Some(shape) => start_with_shape(&mut client, request, shape).await?,
        None => client.call(request).await?.id,
    };
    if no_wait {
        println!("cloning {source} to {name}; `holdfast bucket jobs` shows the progress");
        return Ok(());
    }
    ensure!(wait(&mut client, &name, id, "clone").await?, "the clone {name} was deleted or renamed meanwhile{other_cause}");
    println!("cloned {source} to {name}");
    Ok(())
}

/// After a refusal, it prints the keys that a tree cannot hold.
async fn start_with_shape(client: &mut Client, request: api::CloneBucketRequest, shape: String) -> anyhow::Result<u32> {
    let search = api::ListUnfitKeysRequest { bucket: request.source.clone(), snapshot: request.snapshot.clone() };
    let is_tree = shape.eq_ignore_ascii_case("tree");
    let started = client.call(api::CloneBucketAsRequest { request: Some(request), shape }).await;
    if is_tree
        && started.is_err()
        && let Ok(unfit) = client.call(search).await
    {
        unfit.keys.iter().for_each(|api::UnfitKey { key, reason }| println!("{key:?}: {reason}"));
    }
    Ok(started?.id)
}

pub async fn delete(
    mut client: Client,
    request: api::DeleteBucketRecursivelyRequest,
    removal: Removal,
    no_wait: bool,
) -> anyhow::Result<()> {
    let name = request.name.clone();
    let losses = async || Ok(losses(&request, &client.call(api::PlanBucketDeletionRequest { name: name.clone() }).await?));
    if !removal.permits("delete the bucket", losses).await? {
        return Ok(());
    }
    let id = client.call(request).await?.id;
    if no_wait {
        println!("deleting the bucket {name}; `holdfast bucket jobs` shows the progress");
        return Ok(());
    }
    wait(&mut client, &name, id, "delete").await?;
    println!("deleted the bucket {name}; its space returns in the background");
    Ok(())
}

fn losses(request: &api::DeleteBucketRecursivelyRequest, plan: &api::PlanBucketDeletionReply) -> Vec<String> {
    let name = &request.name;
    if plan.unfinished_clone {
        return vec![format!("this would delete the unfinished clone {name}")];
    }
    let contents = match plan.files.zip(plan.bytes) {
        Some((files, bytes)) => format!("{} in {}", human(bytes), counted(files, "file or directory", "files and directories")),
        None => "all its files".into(),
    };
    let mut lines = vec![format!("this would delete the bucket {name} with {contents}")];
    lines.extend((plan.snapshots > 0).then(|| format!("it loses {}", counted(plan.snapshots, "snapshot", "snapshots"))));
    let fate = if request.keep_keys { "keeps its access to any later bucket named" } else { "no longer lists" };
    lines.extend(plan.keys.iter().map(|key| format!("the S3 key {key} {fate} {name}")));
    lines
}

pub(crate) fn counted(count: u64, one: &str, several: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { several })
}

/// Waits until the job has ended or is of another kind. Returns whether its bucket exists then.
async fn wait(client: &mut Client, bucket: &str, id: u32, kind: &str) -> anyhow::Result<bool> {
    let (mut progress, mut pause, mut answered) = (Progress::new(), POLL_FIRST, Instant::now());
    loop {
        match client.call(api::GetBucketJobRequest { bucket: bucket.into(), id }).await {
            Ok(api::GetBucketJobReply { job: Some(job), .. }) if job.kind == kind => {
                if let Some(why) = job.failure {
                    bail!("the job cannot go on: {why}. The cluster keeps trying; see `holdfast bucket jobs`");
                }
                progress.show(&job);
                answered = Instant::now();
            }
            Ok(reply) => return Ok(reply.bucket_exists),
            Err(error) if is_passing(&error) && answered.elapsed() < UNAVAILABLE_MAX => {}
            Err(error) => return Err(error.context("the job continues in the cluster; see `holdfast bucket jobs`")),
        }
        tokio::time::sleep(pause).await;
        pause = POLL_MAX.min(pause * 2);
    }
}

fn is_passing(error: &anyhow::Error) -> bool {
    error.downcast_ref::<api::Error>().is_some_and(|error| error.kind == Kind::Unavailable)
}

/// A line on standard error. A terminal shows it in place, and loses it at the end.
struct Progress {
    is_terminal: bool,
    /// When the wait began, or the last line was printed.
    since: Instant,
    is_shown: bool,
}

impl Progress {
    fn new() -> Self {
        Self { is_terminal: std::io::stderr().is_terminal(), since: Instant::now(), is_shown: false }
    }

    fn show(&mut self, job: &api::BucketJob) {
        if self.since.elapsed() < if self.is_terminal { POLL_MAX } else { REPORT_EVERY } {
            return;
        }
        let line = format!("{}: {} files", printable(&job.bucket), files(job));
        let text = if self.is_terminal { format!("\r{line}; Ctrl-C ends only the wait\x1b[K") } else { line + "\n" };
        // Progress that cannot be shown is no reason to stop waiting.
        let _ = std::io::stderr().write_all(text.as_bytes());
        (self.since, self.is_shown) = (Instant::now(), true);
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.is_terminal && self.is_shown {
            let _ = std::io::stderr().write_all(b"\r\x1b[K");
        }
    }
}

fn files(job: &api::BucketJob) -> String {
    if job.files <= job.files_expected { format!("{} of about {}", job.files, job.files_expected) } else { job.files.to_string() }
}

pub fn table(jobs: &[api::BucketJob]) -> String {
    let row = |job: &api::BucketJob| {
        let source = job.source.as_ref().zip(job.snapshot.as_ref()).map_or("-".into(), |(bucket, snapshot)| format!("{bucket}@{snapshot}"));
        let state = job.failure.as_ref().map_or("running".into(), |why| format!("waiting: {why}"));
        vec![job.bucket.clone(), job.kind.clone(), source, date::iso(job.started_ns.unsigned_abs()), files(job), state]
    };
    table::render(&["BUCKET", "JOB", "SOURCE", "STARTED", "FILES", "STATE"], jobs.iter().map(row))
}
