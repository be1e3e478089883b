//! `holdfast client list`, `admin locks` and `admin evict`.

use crate::args::{Clients, Evict};
use crate::output::human;
use crate::prompt;
use crate::table::{self, or_dash, print_json, printable};
use anyhow::Context;
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api;
use serde_json::json;

pub async fn run(command: Clients) -> anyhow::Result<()> {
    match command {
        Clients::List { data, json } => clients(data.connect().await?, json).await,
        Clients::Locks { data, json } => locks(data.connect().await?, json).await,
        Clients::Evict(args) => evict(args).await,
    }
}

fn seconds(ms: Option<u64>) -> String {
    or_dash(ms.map(|ms| format!("{:.1} s", ms as f64 / 1000.0)))
}

pub fn rate(bytes: Option<u64>) -> String {
    or_dash(bytes.map(|bytes| format!("{}/s", human(bytes))))
}

/// The address stands in for a host that the client has not reported.
pub fn host(name: &Option<String>, address: &Option<String>) -> String {
    or_dash(name.as_ref().or(address.as_ref()))
}

async fn clients(mut process: Client, as_json: bool) -> anyhow::Result<()> {
    let clients = process.call(api::ListClientsRequest {}).await?.clients;
    if as_json {
        return print_json(&clients);
    }
    let rows = clients.into_iter().map(|c| {
        let release = crate::output::version(c.release.as_deref(), c.commit.as_deref());
        let token = c.token_name.filter(|name| !name.is_empty()).unwrap_or_else(|| or_dash(c.token));
        let contact = match c.state.as_str() {
            "ending" => "evicted".into(),
            "lingering" => format!("{}, lingering", seconds(c.last_contact_ms)),
            _ => seconds(c.last_contact_ms),
        };
        let (read, written, scope) = (rate(c.read_bytes_per_s), rate(c.written_bytes_per_s), or_dash(c.scope.map(|scope| scope.summary)));
        let [host, address, bucket] = [c.host, c.address, c.bucket].map(or_dash);
        let (locks, calls) = (c.locks.to_string(), c.calls_per_s.to_string());
        vec![c.session, c.kind, host, address, token, bucket, release, contact, locks, calls, read, written, scope]
    });
    let head =
        ["SESSION", "KIND", "HOST", "ADDRESS", "TOKEN", "BUCKET", "RELEASE", ">SILENT", ">LOCKS", ">CALLS/S", ">READ", ">WRITTEN", "SCOPE"];
    print!("{}", table::render(&head, rows));
    Ok(())
}

fn file(bucket: Option<String>, path: Option<String>, inode: u64) -> String {
    format!("{}:{}", or_dash(bucket), path.unwrap_or_else(|| format!(" inode {inode}")))
}

async fn locks(mut process: Client, as_json: bool) -> anyhow::Result<()> {
    let found = process.call(api::ListLocksRequest {}).await?;
    if as_json {
        return print_json(&found);
    }
    let locks = found.locks.into_iter().map(|lock| {
        let range = format!("{}-{}", lock.start, lock.end.map_or("EOF".into(), |end| end.to_string()));
        let (host, kind) = (host(&lock.host, &lock.address), format!("{} {}", lock.kind, lock.mode));
        let file = file(lock.bucket, lock.path, lock.inode);
        vec![lock.state, seconds(lock.waited_ms), lock.session, host, lock.pid.to_string(), kind, range, file]
    });
    let recalls = found.recalls.into_iter().map(|recall| {
        let [pid, lock, range] = ["-", "delegation", "-"].map(String::from);
        let (host, file) = (host(&recall.host, &recall.address), file(recall.bucket, recall.path, recall.inode));
        vec!["recalled".into(), seconds(Some(recall.age_ms)), recall.session, host, pid, lock, range, file]
    });
    print!("{}", table::render(&["STATE", ">FOR", "SESSION", "HOST", ">PID", "LOCK", "BYTES", "FILE"], locks.chain(recalls)));
    if found.omitted != 0 {
        println!("and {} more", found.omitted);
    }
    Ok(())
}

/// What the eviction of this client costs, a sentence each.
fn consequences(client: &api::Client, now: bool) -> Vec<String> {
    let bucket = client.bucket.as_ref().map_or(String::new(), |bucket| format!(" of {bucket}"));
    let silence = client.last_contact_ms.map_or(String::new(), |ms| format!(", silent for {} s", ms / 1000));
    let mut lines = vec![format!("{}: {}{bucket} on {}{silence}", client.session, client.kind, host(&client.host, &client.address))];

    if !client.caching {
        lines.push("its requests in flight may fail; it opens a new session for later ones".into());
        return lines;
    }

    lines.push("all of its writes, new files and renames that were not synced are permanently lost".into());
    lines.push(format!(
        "it gives up its locks ({}) and delegations ({}); programs that held a lock or lose writes get EIO",
        client.locks, client.delegations
    ));
    if let Some((lease, silence)) = client.lease_ms.zip(client.last_contact_ms).filter(|_| client.state != "lingering") {
        let left = lease.saturating_sub(silence).div_ceil(1000);
        lines.push(match now {
            true => {
                format!("if its machine is up, programs there may rely on those locks and read stale data for {left} s, even after a kill")
            }
            false => format!("others get them when its lease ends, in about {left} s; --now does not wait for that"),
        });
    }

    lines.push("it opens a new session if it is still running; to keep it out, revoke its token".into());
    lines
}

async fn evict(Evict { session, now, yes, dry_run, json: as_json, of }: Evict) -> anyhow::Result<()> {
    let (mut process, name) = (of.connect().await?, format!("session.{session}"));
    let clients = process.call(api::ListClientsRequest {}).await?.clients;
    let client = clients.iter().find(|client| client.session == name);
    let client = client.with_context(|| format!("there is no {name}; `holdfast client list` lists the sessions"))?;
    let consequences = consequences(client, now);
    for line in consequences.iter().map(|line| printable(line)) {
        if as_json { eprintln!("{line}") } else { println!("{line}") }
    }
    if dry_run {
        let report = json!({ "evicted": null, "consequences": consequences });
        println!("{}", if as_json { format!("{report:#}") } else { prompt::DRY_RUN_ENDED.into() });
        return Ok(());
    }
    anyhow::ensure!(yes || !as_json, "nothing was changed; --json needs --yes to evict {name}");
    prompt::confirm(&format!("evict {name}"), yes)?;
    while !process.call(api::EvictClientRequest { session, now }).await?.released {}
    if as_json {
        println!("{:#}", json!({ "evicted": client, "consequences": consequences }))
    } else {
        println!("{name} is evicted")
    }
    Ok(())
}
