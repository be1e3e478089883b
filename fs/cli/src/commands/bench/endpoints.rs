//! Gives each endpoint of `holdfast bench s3` its keys, region and server processes.

use super::read_text;
use crate::args::bench::S3;
use anyhow::{Context, ensure};
use holdfast_bench_harness::{Endpoint, Keys, Named};
use holdfast_objstore_host::credentials;
use std::path::Path;

pub fn resolve(args: &S3) -> anyhow::Result<Vec<Endpoint>> {
    let used = args.credentials.iter().map(|n| &n.name).chain(args.region.iter().map(|n| &n.name)).chain(args.pid.iter().map(|n| &n.name));
    for name in used.filter(|name| !name.is_empty()) {
        ensure!(args.endpoints.iter().any(|endpoint| endpoint.name == *name), "no endpoint is named {name}; write it as {name}=URL");
    }
    for pid in &args.pid {
        ensure!(Path::new(&format!("/proc/{}", pid.value)).exists(), "there is no process {}", pid.value);
    }
    let mut endpoints = Vec::new();
    for Named { name, value: address } in &args.endpoints {
        let region = values(&args.region, name).pop().or_else(|| variable("AWS_REGION")).or_else(|| variable("AWS_DEFAULT_REGION"));
        endpoints.push(Endpoint {
            name: if name.is_empty() { format!("{}/{}", address.authority, address.bucket) } else { name.clone() },
            address: address.clone(),
            region: region.unwrap_or_else(|| credentials::REGION.into()),
            keys: values(&args.credentials, name).pop().map_or_else(environment_keys, |file| read_keys(&file))?,
            pids: values(&args.pid, name),
        });
    }
    Ok(endpoints)
}

/// The values given for this endpoint, or else those given without a name.
fn values<T: Clone>(all: &[Named<T>], name: &str) -> Vec<T> {
    let name = if all.iter().any(|named| named.name == name) { name } else { "" };
    all.iter().filter(|named| named.name == name).map(|named| named.value.clone()).collect()
}

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().map(|value| value.trim().to_string()).filter(|value| !value.is_empty())
}

fn environment_keys() -> anyhow::Result<Keys> {
    if let Some((access_key, secret_key)) = variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY")) {
        return Ok(Keys { access_key, secret_key, session_token: variable("AWS_SESSION_TOKEN") });
    }
    let file =
        variable("AWS_SHARED_CREDENTIALS_FILE").context("pass --credentials FILE, or set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY")?;
    read_keys(Path::new(&file))
}

pub fn read_keys(path: &Path) -> anyhow::Result<Keys> {
    let text = read_text(path)?;
    let keys = credentials::parse_csv(&text).unwrap_or_else(|| credentials::parse(&text)).with_context(|| path.display().to_string())?;
    Ok(Keys { access_key: keys.access_key, secret_key: keys.secret_key, session_token: credentials::setting(&text, "aws_session_token") })
}
