//! The connection to etcd. It uses one endpoint at a time and moves to the next after a failure.
//!
//! Requests run on a thread of their own, so a slow disk never delays the renewal of a lease.

use crate::access::Credentials;
use crate::{Access, Address, ReadAccess};
use etcd_client::{Certificate, Client, Compare, CompareOp, ConnectOptions, GetOptions, KeyValue, TlsOptions, Txn, TxnOp, TxnResponse};
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(250);
const REPLY_BYTES_MAX: usize = 16 << 20;

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// A write may or may not have happened. Another attempt can succeed.
    #[error("{0}")]
    Unavailable(String),
    /// The write that exceeds the quota may still have happened.
    #[error("etcd has exceeded its space quota; compact and defragment it, then run `etcdctl alarm disarm`")]
    Full,
    #[error("the request exceeds etcd's --max-request-bytes")]
    TooLarge,
    #[error("the etcd lease has expired")]
    LeaseExpired,
    /// No retry helps.
    #[error("{0}")]
    Fatal(String),
}

pub(crate) type Result<T> = std::result::Result<T, Error>;

pub struct Etcd {
    pub address: Address,
    pub(crate) runtime: Handle,
    /// The longest time to live that etcd is known to have granted to a lease.
    pub(crate) lease_seconds: AtomicU32,
    credentials: Arc<Credentials>,
    connection: Mutex<Connection>,
    _stop: oneshot::Sender<()>,
}

#[derive(Default)]
struct Connection {
    /// The number of connections given up. It selects the endpoint and the credentials.
    generation: usize,
    client: Option<(Arc<Client>, Arc<Access>)>,
}

impl Etcd {
    /// The first request connects.
    pub fn new(address: Address, access: Access, read_again: ReadAccess) -> std::io::Result<Arc<Etcd>> {
        let (runtime, (stop, stopped)) = (tokio::runtime::Builder::new_current_thread().enable_all().build()?, oneshot::channel());
        let handle = runtime.handle().clone();
        std::thread::Builder::new().name("etcd".into()).spawn(move || runtime.block_on(stopped))?;
        let (lease_seconds, credentials) = (AtomicU32::new(0), Credentials::new(access, read_again));
        Ok(Arc::new(Etcd { address, runtime: handle, lease_seconds, credentials, connection: Mutex::default(), _stop: stop }))
    }

    pub(crate) fn key(&self, name: &str) -> String {
        format!("{}/{name}", self.address.prefix)
    }

    pub(crate) fn put(&self, name: &str, value: Vec<u8>) -> TxnOp {
        TxnOp::put(self.key(name), value, None)
    }

    /// The condition that a key has `value`, or is absent.
    pub(crate) fn holds(&self, name: &str, value: Option<Vec<u8>>) -> Compare {
        match value {
            Some(value) => Compare::value(self.key(name), CompareOp::Equal, value),
            None => Compare::version(self.key(name), CompareOp::Equal, 0),
        }
    }

    pub(crate) async fn txn(self: &Arc<Self>, txn: Txn) -> Result<TxnResponse> {
        let etcd = self.clone();
        let commit = |client: Arc<Client>| async move { client.kv_client().txn(txn).await.inspect(|_| etcd.note_accepted(&client)) };
        self.call(REQUEST_TIMEOUT, commit).await
    }

    /// A linearizable read.
    pub(crate) async fn get(self: &Arc<Self>, name: &str, options: GetOptions) -> Result<Vec<KeyValue>> {
        let key = self.key(name);
        let get = |client: Arc<Client>| async move {
            client.kv_client().max_decoding_message_size(REPLY_BYTES_MAX).get(key, Some(options)).await
        };
        Ok(self.call(REQUEST_TIMEOUT, get).await?.take_kvs())
    }

    /// Makes one attempt. It continues if the caller is dropped.
    pub(crate) async fn call<T, F>(self: &Arc<Self>, limit: Duration, request: impl FnOnce(Arc<Client>) -> F + Send + 'static) -> Result<T>
    where
        T: Send + 'static,
        F: Future<Output = std::result::Result<T, etcd_client::Error>> + Send,
    {
        let etcd = self.clone();
        let attempt = self.runtime.spawn(async move {
            let (generation, client) = etcd.connect().await?;
            let result = within(limit, &etcd.endpoint(generation), request(client)).await;
            if let Err(Error::Unavailable(_)) = result {
                // A new connection also authenticates again, as etcd requires after a change of its users or roles.
                let mut connection = etcd.connection.lock().await;
                if connection.generation == generation {
                    etcd.give_up(&mut connection);
                }
            }
            result
        });
        attempt.await.map_err(|e| Error::Fatal(format!("the etcd client has stopped: {e}")))?
    }

    async fn connect(&self) -> Result<(usize, Arc<Client>)> {
        let mut connection = self.connection.lock().await;
        if let Some((client, _)) = &connection.client {
            return Ok((connection.generation, client.clone()));
        }
        let endpoint = self.endpoint(connection.generation);
        let access = self.credentials.for_round(connection.generation / self.address.endpoints.len());
        let connected = within(REQUEST_TIMEOUT, &endpoint, Client::connect([endpoint.clone()], Some(self.options(&access)))).await;
        let client = Arc::new(connected.inspect_err(|_| self.give_up(&mut connection))?);
        connection.client = Some((client.clone(), access));
        Ok((connection.generation, client))
    }

    /// A connection alone does not prove its credentials, because it is made lazily and the user may lack access to the prefix.
    fn note_accepted(&self, client: &Arc<Client>) {
        if let Ok(connection) = self.connection.try_lock()
            && let Some((_, access)) = connection.client.as_ref().filter(|(current, _)| Arc::ptr_eq(current, client))
        {
            self.credentials.note_accepted(access.clone());
        }
    }

    /// A rejected certificate looks like any broken connection, so every failure leads to reading the credentials again.
    fn give_up(&self, connection: &mut Connection) {
        *connection = Connection { generation: connection.generation + 1, client: None };
        self.credentials.read_again();
    }

    fn options(&self, access: &Access) -> ConnectOptions {
        let mut options = ConnectOptions::new().with_connect_timeout(REQUEST_TIMEOUT).with_require_leader(true);
        if let Some((name, password)) = &access.user {
            options = options.with_user(name, password).with_auto_token_refresh(true);
        }
        if self.address.tls {
            let mut tls = match &access.authority {
                Some(pem) => TlsOptions::new().ca_certificate(Certificate::from_pem(pem)),
                None => TlsOptions::new().with_native_roots(),
            };
            if let Some((certificate, key)) = &access.certificate {
                tls = tls.identity(etcd_client::Identity::from_pem(certificate, key));
            }
            options = options.with_tls(tls);
        }
        options
    }

    fn endpoint(&self, generation: usize) -> String {
        format!("{}://{}", self.address.scheme(), self.address.endpoints[generation % self.address.endpoints.len()])
    }
}

async fn within<T>(
    limit: Duration,
    endpoint: &str,
    request: impl Future<Output = std::result::Result<T, etcd_client::Error>>,
) -> Result<T> {
    let cause = match timeout(limit, request).await {
        Ok(Ok(reply)) => return Ok(reply),
        Ok(Err(error)) => describe(&error),
        Err(_) => format!("no answer within {} s", limit.as_secs()),
    };
    // etcd's status codes do not tell these errors apart.
    Err(match cause {
        _ if cause.contains("database space exceeded") => Error::Full,
        _ if cause.contains("request is too large") || cause.contains("received message larger than max") => Error::TooLarge,
        _ if cause.contains("lease not found") => Error::LeaseExpired,
        _ if cause.contains("user name is empty") => Error::Unavailable(format!("{endpoint} requires authentication; add --etcd-user")),
        _ => Error::Unavailable(format!("{endpoint}: {cause}")),
    })
}

/// The message and its root cause.
fn describe(error: &etcd_client::Error) -> String {
    use std::error::Error as _;
    let (message, source) = match error {
        etcd_client::Error::GRpcStatus(status) => (status.message().to_owned(), status.source()),
        etcd_client::Error::TransportError(error) => (error.to_string(), error.source()),
        other => (other.to_string(), None),
    };
    match std::iter::successors(source, |&error| error.source()).last().map(ToString::to_string) {
        Some(cause) if !message.contains(&cause) => format!("{message}: {cause}"),
        _ => message,
    }
}
