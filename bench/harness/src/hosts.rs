//! A temporary cluster of three nodes and a remote mount, all on loopback.

use crate::daemon::Daemon;
use crate::options::{ClusterOptions, Common};
use crate::place::Scratch;
use crate::process::{PATIENCE, Server};
use crate::relay;
use crate::target::Target;
use anyhow::ensure;
use serde_json::Value;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

pub const HOSTS: usize = 3;
const BUCKET: &str = "bench";

/// The mount of a new cluster whose nodes share `dirs` equally. Every connection has this `round_trip` added.
pub fn start(name: &str, dirs: &[PathBuf], round_trip: Duration, options: ClusterOptions, common: &Common) -> anyhow::Result<Target> {
    let mut scratch = dirs.iter().map(|dir| Scratch::make(dir)).collect::<anyhow::Result<Vec<_>>>()?;
    let (work, memory) = (Scratch::make(&std::env::temp_dir())?, format!("--memory={}", options.memory_bytes));
    let data: Vec<PathBuf> = scratch.iter().map(|dir| dir.path.join("data")).collect();
    let admin = |words: &[&str]| common.stop.run(Command::new(&common.binary).args(words).arg("--data").arg(&data[0]), PATIENCE);
    let token_file = |name: &str, words: &[&str]| {
        let path = work.path.join(name);
        anyhow::Ok(std::fs::write(&path, admin(words)?).map(|()| path)?)
    };

    let (mut nodes, mut addresses) = (Vec::new(), Vec::<String>::new());
    for (number, own) in data.chunks(dirs.len() / HOSTS).enumerate() {
        let listen = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?.local_addr()?;
        let advertised = if round_trip.is_zero() { listen } else { relay::start(listen, round_trip, None)? };
        let mut up = Command::new(&common.binary);
        up.arg("up").args(own).args([
            &memory,
            &format!("--host=host{number}"),
            &format!("--listen={listen}"),
            &format!("--advertise={advertised}"),
        ]);
        match addresses.first() {
            None => up.arg("--init"),
            Some(first) => up.args(["--join", first, "--token-file"]).arg(token_file("node.token", &["cluster", "token"])?),
        };
        nodes.push(Server::start(&mut up, &work.path.join(format!("log{number}")), &common.stop)?);
        addresses.push(advertised.to_string());
    }
    let began = Instant::now();
    while voters(&admin(&["status", "--json"])?) < HOSTS {
        ensure!(began.elapsed() < PATIENCE, "the nodes did not all become voters");
        std::thread::sleep(Duration::from_millis(100));
    }
    admin(&["fs", "create", BUCKET, &format!("--code={}+{}", options.k, options.m)])?;

    let (point, token) = (work.dir("mnt")?, token_file("client.token", &["cluster", "token", "--client"])?);
    let mut mount = Command::new(&common.binary);
    mount.args(["mount", &format!("{}/{BUCKET}", addresses.join(","))]).arg(&point).args([&memory, "--token-file"]).arg(token);
    let server = Server::start(&mut mount, &work.path.join("log"), &common.stop)?;
    let daemon = Daemon::connect(&common.binary, &point, &data[..1], &common.stop)?;
    let servers = nodes.iter().chain([&server]).map(Server::pid).collect();
    scratch.push(work);
    Ok(Target::of_hosts(name, &point, server, nodes, scratch).served_by(daemon).with_servers(servers))
}

fn voters(status: &str) -> usize {
    let status: Value = serde_json::from_str(status).unwrap_or_default();
    status["nodes"].as_array().into_iter().flatten().filter(|node| node["voter"] == true).count()
}
