//! `holdfast replica …`: creates, watches, verifies and promotes copies of other clusters' buckets.

mod several;

use crate::args::UsageError;
use crate::args::duration::{Period, counted, in_words};
use crate::args::replica::{OneOrAll, Options, Replica, Selection};
use crate::args::snapshot::OfBucket;
use crate::output::{human, span, when};
use crate::prompt::Asking;
use crate::table::{or_dash, print_json, printable, render};
use anyhow::{bail, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, milliseconds};
use holdfast_fs_daemon::node::read_any_token;
use std::io::IsTerminal;
use std::time::{Duration, Instant};

const DAY: Duration = Duration::from_secs(86_400);

pub async fn run(command: Replica) -> anyhow::Result<()> {
    match command {
        Replica::Create { which: OneOrAll { bucket: None, .. }, options, code } => {
            let request = api::CreateReplicasRequest { code: code.unwrap_or_default(), options: Some(with_source(&options, None)?) };
            several::report_followed(&options.of.connect().await?.call(request).await?)?;
        }
        Replica::Create { which: OneOrAll { bucket: Some(bucket), .. }, options, code } => {
            let source = with_source(&options, Some(&bucket))?;
            let request = api::CreateReplicaRequest { bucket, code: code.unwrap_or_default(), options: Some(source) };
            let replica = options.of.connect().await?.call(request).await?;
            println!("created the replica {} of {}\n{}", replica.bucket, replica.source, schedule(&replica));
        }
        Replica::Demote { which: OneOrAll { bucket: None, .. }, options, force } => {
            let request = api::DemoteBucketsRequest { options: Some(with_source(&options, None)?), force };
            several::report_followed(&options.of.connect().await?.call(request).await?)?;
        }
        Replica::Demote { which: OneOrAll { bucket: Some(bucket), .. }, options, force } => {
            let request = api::DemoteBucketRequest { bucket: bucket.clone(), options: Some(with_source(&options, Some(&bucket))?), force };
            report_demotion(&bucket, &options.of.connect().await?.call(request).await?.snapshot);
        }
        Replica::Set { bucket, options } => {
            let request = api::SetReplicaRequest { bucket, options: Some(given(&options)?) };
            print!("{}", details(&options.of.connect().await?.call(request).await?));
        }
        Replica::Delete { .. } => bail!(UsageError("a replica is a bucket; remove it with `holdfast bucket delete NAME --recursive`")),
        Replica::Pause(of) => set_paused(of, true).await?,
        Replica::Resume(of) => set_paused(of, false).await?,
        Replica::Status { bucket: Some(bucket), of, json } => {
            print(&of.connect().await?.call(api::GetReplicaRequest { bucket }).await?, json, details)?;
        }
        Replica::Status { bucket: None, of, json } => print(&of.connect().await?.call(api::ListReplicasRequest {}).await?, json, overview)?,
        Replica::Sync { which, resync, json } if which.buckets.len() == 1 => sync(which, resync, json).await?,
        Replica::Sync { which, resync, json } => several::sync(which, resync, json).await?,
        Replica::Verify { of, deep, json } => verify(of, deep, json).await?,
        Replica::Release { of, removal } => {
            let mut client = of.cluster.connect().await?;
            let losses = async || {
                let held = client.call(api::GetReplicaRequest { bucket: of.bucket.clone() }).await?.held_points;
                Ok(held.iter().map(|point| format!("{point} is deleted once it is older than the retention")).collect())
            };

            if removal.permits("release", losses).await? {
                client.call(api::ReleaseHeldPointsRequest { bucket: of.bucket.clone() }).await?;
                println!("no snapshot of {} is pinned any more", of.bucket);
            }
        }
        Replica::Promote { which, at, with_settings, with_keys: false, force, json } if which.buckets.len() == 1 => {
            let bucket = &which.buckets[0];
            let request = api::PromoteReplicaRequest { bucket: bucket.clone(), point: at, with_settings, force };

            let reply = which.cluster.connect().await?.call(request).await?;
            reply.warnings.iter().for_each(|warning| eprintln!("warning: {}", printable(warning)));
            let summary = promotion(bucket, &reply.point, reply.age_s);
            print(&reply, json, |_| format!("{summary}\nit takes writes now; mount it again where it is mounted\n"))?;
        }
        Replica::Promote { which, at, with_settings, with_keys, force, json } => {
            ensure!(at.is_none(), UsageError("each bucket has its own snapshots, so --at takes one bucket"));
            several::promote(which, api::PromoteReplicasRequest { buckets: Vec::new(), with_settings, with_keys, force }, json).await?;
        }
    }
    Ok(())
}

fn promotion(bucket: &str, point: &str, age_s: i64) -> String {
    format!("promoted {bucket} at {point}, which has the source's state of {} ago", span(age_s.unsigned_abs()))
}

fn report_demotion(bucket: &str, snapshot: &str) {
    println!("{bucket} is read-only, and follows the other site once that is promoted");
    println!("the snapshot {snapshot} keeps any changes that the other site does not get");
}

fn print<Reply: serde::Serialize>(reply: &Reply, json: bool, for_people: impl Fn(&Reply) -> String) -> anyhow::Result<()> {
    if json {
        return print_json(reply);
    }
    print!("{}", for_people(reply));
    Ok(())
}

/// `bucket` is `None` for `--all`.
fn with_source(options: &Options, bucket: Option<&str>) -> anyhow::Result<api::ReplicaOptions> {
    let hint = "name the source with --from HOST/BUCKET and --token-file FILE; `holdfast token create --replica` there makes the token";
    ensure!(options.from.is_some() && options.token_file.is_some(), UsageError(hint));
    let given = given(options)?;
    Ok(api::ReplicaOptions { source_bucket: given.source_bucket.or(bucket.map(String::from)), ..given })
}

fn given(options: &Options) -> anyhow::Result<api::ReplicaOptions> {
    let read = |flag, period: Option<Period>| period.map(|period| Asking::only_if(!options.yes).duration(flag, period).map(milliseconds));
    let token = options.token_file.as_deref().map(|file| read_any_token(Some(file))).transpose()?.flatten();
    let is_bare = options.keep.as_ref().is_some_and(|keep| keep.text.parse::<f64>().is_ok());
    ensure!(!is_bare, UsageError("--keep needs a unit, as in 30d or 12h"));
    let keep_daily = options.keep_daily.clone().map(|keep| keep.of_schedule(DAY, "snapshot"));
    Ok(api::ReplicaOptions {
        addresses: options.from.iter().flat_map(|from| from.addresses.clone()).collect(),
        source_bucket: options.from.as_ref().and_then(|from| from.bucket.clone()),
        token: token.map(|(token, _)| token.encode()),
        every_ms: read("--every", options.every.clone()).transpose()?,
        keep_ms: read("--keep", options.keep.clone()).transpose()?,
        keep_daily_ms: read("--keep-daily", keep_daily).transpose()?,
        verify_every_ms: read("--verify-every", options.verify_every.clone()).transpose()?,
        bytes_per_s: options.limit,
        paused: None,
    })
}

async fn set_paused(of: OfBucket, is_paused: bool) -> anyhow::Result<()> {
    let options = Some(api::ReplicaOptions { paused: Some(is_paused), ..Default::default() });
    of.cluster.connect().await?.call(api::SetReplicaRequest { bucket: of.bucket.clone(), options }).await?;
    println!("{} the replica {}", if is_paused { "paused" } else { "resumed" }, of.bucket);
    Ok(())
}

/// Polls until `is_done`, and shows the progress on a terminal.
async fn watch(client: &mut Client, bucket: &str, is_done: impl Fn(&api::Replica) -> bool) -> anyhow::Result<api::Replica> {
    let (started, shows_progress) = (Instant::now(), std::io::stderr().is_terminal());
    let mut first_seen = None;
    loop {
        tokio::time::sleep((started.elapsed() / 20).clamp(Duration::from_millis(2), Duration::from_millis(250))).await;
        let replica = client.call(api::GetReplicaRequest { bucket: bucket.into() }).await;
        if shows_progress {
            eprint!("\r\x1b[K");
        }
        match replica? {
            replica if is_done(&replica) => return Ok(replica),
            api::Replica { failure: Some(why), .. } => bail!("{}", printable(&why)),
            replica if replica.state == "promoted" => bail!("{bucket} was promoted meanwhile"),
            replica if replica.state == "paused" && replica.verifying.is_none() => bail!("{bucket} was paused meanwhile"),
            replica if shows_progress => eprint!("{}{}", activity(&replica), time_left(&replica, &mut first_seen).unwrap_or_default()),
            _ => {}
        }
    }
}

/// By the rate since the count of bytes last began. Only a full copy and a verification know their size.
fn time_left(replica: &api::Replica, first_seen: &mut Option<(Instant, u64)>) -> Option<String> {
    let (done, total) = match (&replica.round, &replica.verifying) {
        (Some(round), _) => (round.data_bytes, replica.round_bytes_max?),
        (None, Some(_)) => (replica.compared_bytes?, replica.point_bytes?),
        (None, None) => return None,
    };
    *first_seen = first_seen.filter(|(_, done_then)| *done_then <= done);
    let (since, done_then) = *first_seen.get_or_insert((Instant::now(), done));
    let progress = Some(done - done_then).filter(|bytes| *bytes > 0)?;
    let rest = total.checked_sub(done)?;
    let seconds = since.elapsed().as_secs_f64() * rest as f64 / progress as f64;
    Some(format!("; up to {} and {} left", human(rest), span(seconds as u64)))
}

async fn sync(which: Selection, resync: bool, json: bool) -> anyhow::Result<()> {
    let mut client = which.cluster.connect().await?;
    let before = client.call(api::SyncReplicaRequest { bucket: which.buckets[0].clone(), resync }).await?;
    let after = end_of_round(&mut client, &before).await?;
    print(&after, json, |after| round_summary(&before, after))
}

async fn end_of_round(client: &mut Client, before: &api::Replica) -> anyhow::Result<api::Replica> {
    watch(client, &before.bucket, |replica| replica.completed >= before.requested).await
}

fn round_summary(before: &api::Replica, after: &api::Replica) -> String {
    let copied = after.last_round.as_ref().filter(|_| after.point != before.point).map_or("nothing has changed".into(), traffic);
    format!("{} is up to date at {}: {copied}\n", after.bucket, or_dash(after.point.as_ref()))
}

async fn verify(of: OfBucket, deep: bool, json: bool) -> anyhow::Result<()> {
    let mut client = of.cluster.connect().await?;
    let started = client.call(api::VerifyReplicaRequest { bucket: of.bucket.clone(), deep }).await?.verifying.unwrap_or_default();
    let has_ended = |replica: &api::Replica| replica.verified.as_ref().is_some_and(|verified| verified.number >= started.number);
    let result = watch(&mut client, &of.bucket, has_ended).await?.verified.unwrap_or_default();
    let examples = String::from_iter(result.examples.iter().map(|example| printable(example) + "\n"));
    print(&result, json, |result| format!("{examples}{}\n", findings(result)))?;
    let next =
        if result.deep { "a resync has started, so verify it again afterwards" } else { "`holdfast replica sync --resync` repairs it" };
    ensure!(result.differences == 0, "{} differs from its source; {next}", of.bucket);
    Ok(())
}

fn traffic(round: &api::ReplicaTraffic) -> String {
    format!("{} and {} of data", counted(round.records, "change"), human(round.data_bytes))
}

fn findings(verified: &api::Verification) -> String {
    let depth = if verified.deep { "with their data" } else { "without their data" };
    format!("{} in {}, compared {depth}", counted(verified.differences, "difference"), counted(verified.items, "item"))
}

fn activity(replica: &api::Replica) -> String {
    match (&replica.failure, &replica.round, &replica.verifying) {
        (Some(why), ..) => format!("{}: {why}", replica.state),
        (None, Some(round), _) => format!("{}, {} so far", replica.state, traffic(round)),
        (None, None, Some(verifying)) => {
            let done = replica.compared_bytes.filter(|bytes| *bytes > 0).map_or_else(|| counted(verifying.items, "item"), human);
            format!("{}, {done} so far", replica.state)
        }
        (None, None, None) => replica.state.clone(),
    }
}

fn schedule(replica: &api::Replica) -> String {
    let words = |seconds: i64| in_words(Duration::from_secs(seconds.unsigned_abs()));
    let daily =
        if replica.keep_daily_s > replica.keep_s { format!(", daily ones for {}", words(replica.keep_daily_s)) } else { String::new() };
    format!("a sync every {}; snapshots stay for {}{daily}", words(replica.every_s), words(replica.keep_s))
}

fn lag(replica: &api::Replica) -> Option<String> {
    replica.synced_ns.filter(|_| replica.state != "promoted").map(|_| span(replica.lag_s.unsigned_abs()))
}

fn verified(replica: &api::Replica) -> String {
    replica.verified.as_ref().and_then(|verified| verified.ended_ns).map_or("never".into(), |ended| when(ended.unsigned_abs()))
}

fn details(replica: &api::Replica) -> String {
    let found = replica.verified.as_ref().map_or(String::new(), |verified| format!(": {}", findings(verified)));
    let lines = [
        ("source", Some(replica.source.clone())),
        ("state", Some(activity(replica))),
        ("snapshot", replica.point.clone()),
        ("lag", lag(replica)),
        ("last sync", replica.last_round.as_ref().map(traffic)),
        ("S3 keys", replica.copied_keys.map(|count| format!("{count}, inactive until `holdfast replica promote --with-keys`"))),
        ("verified", Some(verified(replica) + &found)),
        ("schedule", Some(schedule(replica))),
        ("limit", (replica.bytes_per_s > 0).then(|| human(replica.bytes_per_s) + "/s")),
        ("pinned", Some(replica.held_points.join(", ")).filter(|held| !held.is_empty())),
    ];
    lines.into_iter().filter_map(|(name, value)| Some(format!("{name:<11}{}\n", printable(&value?)))).collect()
}

pub fn table(replicas: &[api::Replica]) -> String {
    let row = |r: &api::Replica| vec![r.bucket.clone(), r.source.clone(), r.state.clone(), or_dash(lag(r)), verified(r)];
    render(&["REPLICA", "SOURCE", "STATE", "LAG", "VERIFIED"], replicas.iter().map(row))
}

fn overview(all: &api::ListReplicasReply) -> String {
    let row = |pin: &api::Pin| vec![pin.bucket.clone(), pin.token.to_string(), pin.snapshot.clone(), or_dash(pin.bytes.map(human))];
    let pins = render(&["BUCKET", "TOKEN", "PINNED SNAPSHOT", ">HOLDS"], all.pins.iter().map(row));
    match (all.replicas.is_empty(), all.pins.is_empty()) {
        (_, true) => table(&all.replicas),
        (true, false) => pins,
        (false, false) => format!("{}\n{pins}", table(&all.replicas)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_verification_shows_its_bytes_and_the_time_left() {
        let at = |gib: u64| api::Replica {
            state: "verifying".into(),
            verifying: Some(Default::default()),
            compared_bytes: Some(gib << 30),
            point_bytes: Some(4 << 30),
            ..Default::default()
        };
        let mut first_seen = None;
        assert_eq!(activity(&at(3)), "verifying, 3.0 GiB so far");
        assert_eq!(time_left(&at(3), &mut first_seen), None);
        assert_eq!(time_left(&at(0), &mut first_seen), None, "a new leader counts from zero");
        assert!(time_left(&at(1), &mut first_seen).unwrap().starts_with("; up to 3.0 GiB and "));
    }
}
