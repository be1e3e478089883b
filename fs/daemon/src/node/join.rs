//! Exchanging a token for a certificate: the messages and the client. The private key never leaves the caller.

pub mod server;

use crate::settings::secrets;
use crate::storage::sealing::SealingKeys;
use crate::storage::store;
use crate::unary::{self, Document};
use anyhow::{Context, bail, ensure};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use holdfast_fs_node::Admission;
use holdfast_meta_client::retry::Backoff;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_rpc::pki::{Authority, Identity, PrivateKey};
use holdfast_objstore_rpc::token::{Kind, Token};
use holdfast_objstore_rpc::{Error, Peer, tls};
use prost::Message;
use serde::{Deserialize, Serialize};
use std::io::Read;
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

pub(super) const ENROLL_PATH: &str = "/holdfast.cluster.v1.Join/Enroll";
/// Rounds of attempts before an unreachable cluster is reported.
const ROUNDS_MIN: u32 = 3;
/// How long to retry while a node answers but cannot decide, as during an election.
const UNDECIDED_MAX: Duration = Duration::from_secs(30);
const PAUSE_MAX: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(45);
const TOKEN_BYTES_MAX: u64 = 128 << 10;

#[derive(Clone, prost::Message)]
#[prost(skip_debug)]
struct EnrollRequest {
    #[prost(uint64, tag = "1")]
    token: u64,
    #[prost(bytes = "vec", tag = "2")]
    secret: Vec<u8>,
    #[prost(bytes = "vec", tag = "3")]
    public_key: Vec<u8>,
    #[prost(uint32, tag = "4")]
    format_level: u32,
    #[prost(message, optional, tag = "5")]
    node: Option<NewNode>,
}

#[derive(Clone, prost::Message)]
pub struct NewNode {
    #[prost(string, tag = "1")]
    pub host: String,
    #[prost(string, tag = "2")]
    pub address: String,
    #[prost(bool, tag = "3")]
    pub meta: bool,
    #[prost(uint32, tag = "4")]
    pub osds: u32,
    #[prost(string, optional, tag = "5")]
    pub etcd: Option<String>,
    #[prost(string, optional, tag = "6")]
    pub store: Option<String>,
}

#[derive(Serialize, Deserialize)]
struct Enrollment {
    certificate: Vec<u8>,
    /// `None` for a mount.
    node: Option<Admitted>,
    store: Option<store::Address>,
    /// The certificate names a scoped client.
    #[serde(default)]
    scoped: bool,
}

/// What a node receives besides its certificate.
#[derive(Serialize, Deserialize)]
pub struct Admitted {
    pub admission: Admission,
    pub keys: Credentials,
    pub sealing: SealingKeys,
    /// Only after a rotation. The node needs it to lead metadata from an older backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub authority: Option<Authority>,
    /// Absent from release `1b00535`, whose networked clusters are all at level 2.
    pub format_level: Option<u32>,
}

/// No node has decided on the token, so a later attempt may succeed.
#[derive(Debug)]
pub struct Unanswered(String);

impl std::fmt::Display for Unanswered {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unanswered {}

enum Failure {
    Unreachable(String),
    Undecided(String),
    Refused(String),
}

/// The variable that keeps the token of `--token-file -` for later reads, also by the children of a supervisor.
pub const PIPED_TOKEN: &str = "HOLDFAST_PIPED_TOKEN";

fn read_token_file(path: &Path) -> anyhow::Result<Vec<u8>> {
    // An error about the path would print the secret.
    ensure!(Token::parse(path.as_os_str().as_encoded_bytes()).is_err(), "--token-file takes the name of a file, not the token itself");
    let (mut text, name) = (Vec::new(), path.display());
    let read = match std::env::var(PIPED_TOKEN) {
        _ if path != Path::new("-") => std::fs::File::open(path).and_then(|file| file.take(TOKEN_BYTES_MAX).read_to_end(&mut text)),
        Ok(token) => return Ok(token.into()),
        Err(_) => std::io::stdin().take(TOKEN_BYTES_MAX).read_to_end(&mut text),
    };
    read.with_context(|| format!("cannot read the token file {name}"))?;
    Ok(text)
}

/// The token in the file or, without one, in the environment, with the name of its source.
pub fn read_any_token(path: Option<&Path>) -> anyhow::Result<Option<(Token, String)>> {
    let (text, name) = match path {
        Some(path) => (Some(read_token_file(path)?), path.display().to_string()),
        None => (secrets::read(secrets::TOKEN)?.map(String::into_bytes), secrets::source(secrets::TOKEN)),
    };
    let Some(text) = text else { return Ok(None) };
    Ok(Some((Token::parse(text).with_context(|| name.clone())?, name)))
}

pub fn read_token(path: Option<&Path>, kind: Kind) -> anyhow::Result<Option<Token>> {
    let Some((token, name)) = read_any_token(path)? else { return Ok(None) };
    match (token.kind, kind) {
        (Kind::Admin, Kind::Node | Kind::Client) => bail!("{name}: an admin token can neither join a node nor mount"),
        (Kind::Node | Kind::Client, Kind::Admin) => {
            bail!("{name}: only an admin token can administer the cluster; create one with `holdfast token create --admin`")
        }
        (Kind::Client, Kind::Node) => bail!("{name}: a client token cannot join a node; create a node token with `holdfast token create`"),
        (Kind::Node, Kind::Client) => {
            bail!("{name}: a node token cannot mount; create a client token with `holdfast token create --client`")
        }
        _ => Ok(Some(token)),
    }
}

/// Asks all `seeds` at once and takes the first decision.
pub async fn enroll(
    seeds: &[String],
    token: &Token,
    node: Option<NewNode>,
) -> anyhow::Result<(Identity, Option<Admitted>, Option<store::Address>)> {
    let key = PrivateKey::generate()?;
    let request = EnrollRequest {
        token: token.id.0,
        secret: token.secret.0.into(),
        public_key: key.public_key()?,
        format_level: FormatLevel::NEWEST.0,
        node,
    };

    let mut attempts: FuturesUnordered<_> = seeds.iter().map(|seed| ask_repeatedly(seed, token, &request)).collect();
    let mut errors = Vec::new();
    while let Some(outcome) = attempts.next().await {
        match outcome {
            Ok(Enrollment { certificate, node, store, scoped }) => {
                let client = if scoped { Peer::Scoped(token.id) } else { Peer::Client(token.id) };
                let peer = node.as_ref().map_or(client, |node| Peer::Node(node.admission.node));
                return Ok((Identity { cluster: token.cluster, peer, ca: token.ca.clone(), certificate, key }, node, store));
            }
            Err(Failure::Refused(why)) => bail!(crate::api::Kind::Denied.because(why)),
            Err(Failure::Unreachable(why) | Failure::Undecided(why)) => errors.push(why),
        }
    }

    Err(Unanswered(errors.join("; ")).into())
}

async fn ask_repeatedly(seed: &str, token: &Token, request: &EnrollRequest) -> Result<Enrollment, Failure> {
    let (started, mut round) = (Instant::now(), 0);
    let mut backoff = Backoff::new(Duration::from_secs(1), PAUSE_MAX, crate::storage::random_u128() as u64);
    loop {
        round += 1;
        let outcome = match tls::connect_grpc(seed, token.cluster, &token.ca, None).await {
            Ok(stream) => ask(seed, stream, request).await,
            // Another cluster or service has this address. The other seeds may still be right.
            Err(Error::Refused(why)) => return Err(Failure::Unreachable(why)),
            Err(e) => Err(Failure::Unreachable(e.to_string())),
        };
        match outcome {
            Err(Failure::Unreachable(_)) if round < ROUNDS_MIN => {}
            Err(Failure::Undecided(_)) if started.elapsed() < UNDECIDED_MAX => {}
            outcome => return outcome,
        }
        sleep(backoff.pause()).await;
    }
}

async fn ask(seed: &str, stream: tls::GrpcStream, request: &EnrollRequest) -> Result<Enrollment, Failure> {
    let own = request.node.as_ref().and_then(|node| node.address.parse::<std::net::SocketAddr>().ok());
    if let Some(own) = own.filter(|own| own.ip().is_loopback() && !stream.remote_address().ip().is_loopback()) {
        return Err(Failure::Refused(format!("other hosts cannot reach {own}; give --listen a network address of this machine")));
    }
    let undecided = |why: &str| Failure::Undecided(format!("{seed}: {why}"));
    let channel = unary::channel(stream, None).await.map_err(|e| undecided(&e.to_string()))?;
    let call = async { unary::read::<Document>(&unary::call(channel, ENROLL_PATH, tonic::Request::new(request.encode_to_vec())).await?) };
    match timeout(CALL_TIMEOUT, call).await {
        Ok(Ok(reply)) => serde_json::from_str(&reply.json).map_err(|_| Failure::Refused(format!("{seed} runs an incompatible version"))),
        Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => Err(Failure::Refused(status.message().into())),
        Ok(Err(status)) => Err(undecided(status.message())),
        Err(_) => Err(undecided("no answer")),
    }
}
