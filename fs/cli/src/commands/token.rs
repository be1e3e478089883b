//! `holdfast cluster token …`: creates, lists, changes, revokes and inspects tokens.

use crate::args::duration::in_words;
use crate::args::token::{NewToken, Token, TokenCommand};
use crate::args::{Removal, UsageError};
use crate::prompt::Asking;
use crate::table::{or_dash, print_json, render};
use anyhow::{Context, bail};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::api::{self, milliseconds};
use holdfast_fs_daemon::node::read_any_token;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use serde_json::json;
use std::fs::{File, Permissions};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

const NODE_TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
const ADMIN_TOKEN_LIFETIME: Duration = Duration::from_secs(90 * 86_400);
/// An expiry would stop the copy, so the default is the longest lifetime.
const REPLICA_TOKEN_LIFETIME: Duration = Duration::from_secs(3650 * 86_400);
const DAY_NS: u64 = 86_400_000_000_000;

pub async fn run(command: TokenCommand) -> anyhow::Result<()> {
    match command {
        TokenCommand::Create { name, new, yes, of } => create(of.connect().await?, NewToken { name: name.or(new.name), ..new }, yes).await,
        TokenCommand::List { data, json } => list(data.connect().await?, json).await,
        TokenCommand::Set { token, add_bucket, remove_bucket, removal, of } => {
            set(of.connect().await?, &token, add_bucket, remove_bucket, removal).await
        }
        TokenCommand::Revoke { token, removal, of } => revoke(of.connect().await?, &token, removal).await,
        TokenCommand::Inspect { file, json } => inspect(file.as_deref(), json),
    }
}

pub async fn run_released(Token { command, new, list: lists, json, revoke: revoked, dry_run, yes, data }: Token) -> anyhow::Result<()> {
    match (command, revoked) {
        (Some(command), _) => run(command).await,
        (None, Some(token)) => revoke(data.connect().await?, &token, Removal { dry_run, yes }).await,
        (None, None) if lists => list(data.connect().await?, json).await,
        (None, None) => create(data.connect().await?, new, yes).await,
    }
}

async fn create(mut client: Client, new: NewToken, yes: bool) -> anyhow::Result<()> {
    let NewToken { prefix, read_only, .. } = new;
    anyhow::ensure!(new.client || new.expires != Some(None), UsageError("only a client token can last for ever; the longest time is 10y"));

    let chosen = new.expires.flatten().map(|expires| Asking::only_if(!yes).duration("--expires", expires)).transpose()?;
    let (name, lifetime) = (
        new.name.unwrap_or_default(),
        chosen.or(new.admin.then_some(ADMIN_TOKEN_LIFETIME)).or(new.replica.then_some(REPLICA_TOKEN_LIFETIME)),
    );
    let lifetime_ms = milliseconds(lifetime.unwrap_or(NODE_TOKEN_LIFETIME));
    let created = if new.root_squash {
        let buckets = new.bucket.map(FromIterator::from_iter);
        client.call(api::CreateRootSquashTokenRequest { name, buckets, lifetime_ms: lifetime.map(milliseconds) }).await?
    } else if new.client {
        let buckets = new.bucket.map(FromIterator::from_iter);
        client.call(api::CreateClientTokenRequest { name, buckets, read_only, lifetime_ms: lifetime.map(milliseconds) }).await?
    } else if new.replica {
        let buckets = new.bucket.unwrap_or_default();
        if new.with_keys {
            client.call(api::CreateReplicaTokenWithKeysRequest { name, buckets, lifetime_ms }).await?
        } else {
            client.call(api::CreateReplicaTokenRequest { name, buckets, lifetime_ms }).await?
        }
    } else if new.mounts_only {
        client.call(api::CreateMountsOnlyTokenRequest { name, prefix: prefix.unwrap_or_default(), lifetime_ms }).await?
    } else if new.admin {
        client.call(api::CreateAdminTokenRequest { name, prefix, read_only, lifetime_ms }).await?
    } else {
        client.call(api::CreateNodeTokenRequest { name, lifetime_ms }).await?
    };

    if let Err(e) = make_output_private() {
        tracing::warn!("other users may be able to read the token: {e}");
    }
    println!("{}", created.token);

    let (kind, rights) = match (new.client, new.admin) {
        _ if new.with_keys => ("replica", "another cluster can copy its buckets, and gets the secrets of all S3 keys"),
        _ if new.replica => ("replica", "another cluster can copy its buckets"),
        _ if new.root_squash => ("client", "it can mount, and its mounts refuse changes by root"),
        (true, _) => ("client", "it can mount"),
        (_, true) => ("admin", "it works with --cluster"),
        _ => ("node", "it joins nodes, which gain full control of the cluster; for a mount, pass --client instead"),
    };
    eprintln!("created the {kind} token {}: {rights}", created.id);
    if let Some(lifetime) = lifetime {
        eprintln!("the token expires in {}", in_words(lifetime));
    }
    Ok(())
}

/// The shell creates the file of `> node.token` readable by everyone.
pub(super) fn make_output_private() -> std::io::Result<()> {
    let output = File::from(std::io::stdout().as_fd().try_clone_to_owned()?);
    let metadata = output.metadata()?;
    if metadata.is_file() && metadata.len() == 0 { output.set_permissions(Permissions::from_mode(0o600)) } else { Ok(()) }
}

async fn list(mut client: Client, as_json: bool) -> anyhow::Result<()> {
    let tokens = client.call(api::ListTokensRequest {}).await?.tokens;
    if as_json {
        return print_json(&tokens);
    }
    let rows = tokens.into_iter().map(|token| {
        let expires = match token.expires_ns.map(|at| at.saturating_sub(RealClock.wall_ns())) {
            None => "never".to_string(),
            Some(0) => "expired".to_string(),
            Some(ns) if ns > 2 * DAY_NS => format!("in {} days", ns.div_ceil(DAY_NS)),
            Some(ns) => format!("in {} min", ns.div_ceil(60_000_000_000)),
        };
        let name = or_dash(Some(token.name).filter(|name| !name.is_empty()));
        vec![token.id.to_string(), token.kind, expires, name, or_dash(token.scope.map(|scope| scope.summary))]
    });
    print!("{}", render(&["ID", "KIND", "EXPIRES", "NAME", "SCOPE"], rows));
    Ok(())
}

async fn set(mut client: Client, wanted: &str, add: Vec<String>, remove: Vec<String>, removal: Removal) -> anyhow::Result<()> {
    let tokens = client.call(api::ListTokensRequest {}).await?.tokens;
    let id = find(&tokens, wanted.trim())?;

    let losses = async || {
        let token = tokens.iter().find(|token| token.id == id);
        let token = token.with_context(|| format!("there is no token {id}; see `holdfast token list`"))?;
        let listed = token.scope.as_ref().and_then(|scope| scope.buckets.as_ref());
        let listed = listed.with_context(|| format!("token {id} is not a client token with a list of buckets"))?;
        if let Some(absent) = remove.iter().find(|name| !listed.names.contains(name)) {
            bail!("token {id} does not list the bucket {absent:?}");
        }

        let loss =
            |name: &String| format!("removing {name} from the token {id} ends its mounts of {name}, which lose their unwritten data");
        Ok(remove.iter().map(loss).collect())
    };
    if (removal.dry_run || !remove.is_empty()) && !removal.permits("change the token", losses).await? {
        return Ok(());
    }

    let changed = client.call(api::SetTokenBucketsRequest { id, add, remove }).await?.message;
    // The change is made, so a failure to describe it is no error.
    let tokens = client.call(api::ListTokensRequest {}).await.unwrap_or_default().tokens;
    match tokens.into_iter().find(|token| token.id == id).and_then(|token| token.scope?.buckets) {
        Some(buckets) => println!("token {id} now allows {}", buckets.names.join(", ")),
        None => println!("{changed}"),
    }
    Ok(())
}

async fn revoke(mut client: Client, wanted: &str, removal: Removal) -> anyhow::Result<()> {
    let tokens = client.call(api::ListTokensRequest {}).await?.tokens;
    let id = find(&tokens, wanted.trim())?;
    let losses = async || {
        let token = tokens.iter().find(|token| token.id == id);
        let token = token.with_context(|| format!("there is no token {id}; see `holdfast token list`"))?;
        let name = if token.name.is_empty() { String::new() } else { format!(" ({})", token.name) };
        let effect = match token.kind.as_str() {
            "replica" => "stops its replicas, which then need a resync, and frees the snapshots that they pin",
            "node" => "admits no more nodes",
            "admin" => "can no longer administer the cluster; the tokens and keys that it created stay valid",
            _ => "ends its mounts, which lose their unwritten data",
        };
        Ok(vec![format!("revoking the token {id}{name}: it {effect}")])
    };
    if removal.permits("revoke the token", losses).await? {
        println!("{}", client.call(api::RevokeTokenRequest { id }).await?.message);
    }
    Ok(())
}

/// A number is always an id, so repeating a revocation cannot hit another token.
fn find(tokens: &[api::Token], wanted: &str) -> anyhow::Result<u64> {
    if let Ok(id) = wanted.parse() {
        return Ok(id);
    }
    match Vec::from_iter(tokens.iter().filter(|token| !wanted.is_empty() && token.name == wanted))[..] {
        [token] => Ok(token.id),
        // The argument is not repeated, because it may be the token itself.
        [] => bail!("no token has this id or name; see `holdfast token list`"),
        ref several => bail!("{} tokens are named {wanted}; give an id from `holdfast token list`", several.len()),
    }
}

fn inspect(file: Option<&Path>, as_json: bool) -> anyhow::Result<()> {
    let (token, _) = read_any_token(file)?.context("name the token's file")?;
    let (id, kind, cluster) = (token.id.0, token.kind.name(), format!("{:032x}", token.cluster));
    if as_json {
        return print_json(
            &json!({ "id": id, "kind": kind, "cluster": cluster, "server_name": token.server_name(), "ca": token.ca_pem() }),
        );
    }
    print!("id           {id}\nkind         {kind}\ncluster      {cluster}\nserver name  {}\n{}", token.server_name(), token.ca_pem());
    Ok(())
}
