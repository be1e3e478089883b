//! Calls a cluster through any of several nodes, and moves on to the next when one fails or has no leader.
//!
//! A call is sent again only if it is known not to have run, or if running it twice is harmless.

use crate::node::join;
use crate::{api, unary};
use anyhow::{Context, anyhow, bail};
use bytes::Bytes;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use holdfast_objstore_rpc::tls;
use holdfast_objstore_rpc::token::{Kind, Token};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};
use tonic::metadata::MetadataValue;
use tonic::transport::Channel;
use tonic::{Code, Status};

/// How long a call is retried after its first failure. An election takes a few seconds.
const RETRY_MAX: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(200);
/// A silent address delays the next one by this much.
const CONNECT_INTERVAL: Duration = Duration::from_secs(1);
/// A node that answers no ping for this long is given up.
const PING_PATIENCE: Duration = Duration::from_secs(10);
/// A connection that was idle for longer may have died, as during a prompt. A change that cannot be repeated gets a new one.
const IDLE_MAX: Duration = Duration::from_secs(1);

pub struct Remote {
    addresses: Vec<String>,
    token: Token,
    /// The index of the address in use, or of the next one to try.
    current: usize,
    /// With the time of its last use.
    connection: Option<(Channel, Instant)>,
    has_warned: bool,
}

impl Remote {
    pub fn new(addresses: Vec<String>, token: Token) -> Remote {
        Remote { addresses, token, current: 0, connection: None, has_warned: false }
    }

    /// Fails at once if no address answers.
    pub async fn connect(addresses: Vec<String>, token_file: Option<&Path>) -> anyhow::Result<Remote> {
        let hint = "--cluster needs --token-file or HOLDFAST_TOKEN_FILE; create a token on a node with `holdfast token create --admin`";
        let token = join::read_token(token_file, Kind::Admin)?.context(hint)?;
        let mut remote = Remote::new(addresses, token);
        remote.channel().await.map_err(|why| anyhow!("cannot reach the cluster: {why}"))?;
        Ok(remote)
    }

    pub fn cluster(&self) -> u128 {
        self.token.cluster
    }

    pub async fn call(&mut self, path: &'static str, message: Vec<u8>, is_repeatable: bool) -> anyhow::Result<Bytes> {
        self.connection.take_if(|(_, used)| !is_repeatable && used.elapsed() > IDLE_MAX);

        let (mut failures, mut deadline) = (0, None);
        loop {
            // Another node may have a leader, so a status without one is the last resort.
            let request = self.request(message.clone(), failures >= self.addresses.len())?;
            let why = match self.channel().await {
                Err(why) => why,
                Ok(channel) => match unary::call_with_metadata(channel.clone(), path, request).await {
                    Ok(reply) => {
                        self.connection = Some((channel, Instant::now()));
                        if let Some(warning) = reply.metadata().get(api::WARNING).filter(|_| !self.has_warned) {
                            tracing::warn!("{}", warning.to_str().unwrap_or_default());
                            self.has_warned = true;
                        }
                        return Ok(reply.into_inner());
                    }
                    Err(status) => self.reason_to_retry(status, is_repeatable)?,
                },
            };

            if Instant::now() >= *deadline.get_or_insert_with(|| Instant::now() + RETRY_MAX) {
                bail!(api::Kind::Unavailable.because(format!("the cluster is unavailable: {why}")));
            }
            (self.connection, self.current, failures) = (None, (self.current + 1) % self.addresses.len(), failures + 1);
            sleep(RETRY_INTERVAL).await;
        }
    }

    pub fn request(&self, message: Vec<u8>, accepts_no_leader: bool) -> anyhow::Result<tonic::Request<Vec<u8>>> {
        let mut request = tonic::Request::new(message);
        let mut bearer = MetadataValue::try_from(format!("Bearer {}", self.token.encode()))?;
        bearer.set_sensitive(true);
        request.metadata_mut().insert("authorization", bearer);
        if accepts_no_leader {
            request.metadata_mut().insert(api::WITHOUT_LEADER, MetadataValue::from_static("true"));
        }
        Ok(request)
    }

    /// Fails if the call must not be sent again.
    fn reason_to_retry(&self, status: Status, is_repeatable: bool) -> Result<String, api::Error> {
        let (address, is_lost) = (&self.addresses[self.current], unary::is_disconnect(&status));
        let why = format!("{address}: {}", if is_lost { "the connection was lost" } else { status.message() });
        match status.code() {
            Code::Unimplemented => Err(format!("{address} runs a release without this request").into()),
            code if code != Code::Unavailable && !is_lost => Err(status.into()),
            _ if is_repeatable || status.metadata().contains_key(api::NOT_STARTED) => Ok(why),
            _ => Err(api::Kind::Unavailable.because(format!("{why}; check whether the command took effect before you repeat it"))),
        }
    }

    /// The open connection, or a new one to the first address that answers. The error has the reason of each address.
    pub async fn channel(&mut self) -> Result<Channel, String> {
        if let Some((channel, _)) = &self.connection {
            return Ok(channel.clone());
        }
        let count = self.addresses.len();
        let (mut order, mut attempts, mut errors) = ((self.current..self.current + count), FuturesUnordered::new(), Vec::new());
        let (addresses, token) = (&self.addresses, &self.token);
        while errors.len() < count {
            attempts.extend(order.next().map(|index| async move { (index % count, open(&addresses[index % count], token).await) }));
            match tokio::time::timeout(CONNECT_INTERVAL, attempts.next()).await {
                Ok(Some((index, Ok(channel)))) => {
                    (self.current, self.connection) = (index, Some((channel.clone(), Instant::now())));
                    return Ok(channel);
                }
                Ok(Some((_, Err(why)))) => errors.push(why),
                Ok(None) | Err(_) => {}
            }
        }
        Err(errors.join("; "))
    }
}

/// The node has proved that it belongs to the token's cluster before the token is sent.
async fn open(address: &str, token: &Token) -> Result<Channel, String> {
    let stream = tls::connect_grpc(address, token.cluster, &token.ca, None).await.map_err(|error| error.to_string())?;
    unary::channel(stream, Some(PING_PATIENCE)).await.map_err(|error| format!("{address}: {error}"))
}
