//! The settings of a store, and the SDK client that follows from them.

use crate::bucket::Failure;
use crate::retry::STALL_MAX;
use crate::transport::Transport;
use crate::{Location, WrappingKey};
use aws_config::environment::EnvironmentVariableRegionProvider;
use aws_config::meta::region::RegionProviderChain;
use aws_config::profile::ProfileFileRegionProvider;
use aws_config::retry::RetryConfig;
use aws_config::timeout::TimeoutConfig;
use aws_config::{BehaviorVersion, Region, SdkConfig};
use aws_sdk_s3::Client;
use aws_sdk_s3::config::{
    Builder, Credentials, IdentityCache, ProvideCredentials, RequestChecksumCalculation, ResponseChecksumValidation,
    SharedCredentialsProvider, StalledStreamProtectionConfig,
};
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Semaphore;
use tokio::time::{sleep, timeout};

/// Credentials are read again at most this often.
const RENEW_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct Config {
    pub location: Location,
    /// Where this and the next two fields are `None`, the standard AWS settings apply.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub keys: Option<KeySource>,
    /// How long calls wait during an outage.
    pub timeout: Duration,
    /// The memory for data that the store has not acknowledged yet.
    pub upload_bytes: u64,
    /// Encrypts a new prefix, and is needed for an encrypted one.
    pub wrapping_key: Option<WrappingKey>,
    /// Tried if `wrapping_key` does not open the marker.
    pub old_wrapping_key: Option<WrappingKey>,
}

#[derive(Clone)]
pub struct KeySource {
    pub first: Keys,
    /// Called after the store has rejected the keys. It may block. Its error is logged.
    pub read_again: Arc<dyn Fn() -> Result<Keys, String> + Send + Sync>,
}

#[derive(Clone)]
pub struct Keys {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
}

/// The SDK client. Its credentials and its connections are replaced after failures. Its endpoint and its region never change.
pub(crate) struct Connection {
    client: Mutex<Client>,
    transport: Transport,
    config: Config,
    renewing: Arc<Semaphore>,
    /// The last error in reading the keys, which is logged only once.
    unreadable: Mutex<Option<String>>,
}

impl Connection {
    /// Also fills in the endpoint and the region that the AWS settings supply.
    pub async fn new(config: &mut Config) -> Arc<Connection> {
        let shared = aws_settings(config.region.clone(), config.keys.as_ref().map(|source| source.first.clone())).await;
        config.region = shared.region().map(Region::to_string);
        let configured = std::env::var("AWS_ENDPOINT_URL_S3").ok().or(shared.endpoint_url().map(String::from));
        config.endpoint = config.endpoint.take().or(configured.filter(|url| !url.is_empty()));

        let transport = Transport::new(config.endpoint.as_deref());
        // `bucket` and `format` handle checksums, and `retry` handles retries and stalls.
        let builder = Builder::from(&shared)
            .http_client(transport.for_sdk())
            .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
            .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
            .retry_config(RetryConfig::disabled())
            .timeout_config(TimeoutConfig::disabled())
            .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
        let client = Mutex::new(Client::from_conf(match &config.endpoint {
            Some(url) => builder.endpoint_url(url).force_path_style(true).build(),
            None => builder.build(),
        }));

        Arc::new(Connection {
            client,
            transport,
            config: config.clone(),
            renewing: Arc::new(Semaphore::new(1)),
            unreadable: Mutex::default(),
        })
    }

    pub fn client(&self) -> Client {
        self.client.lock().clone()
    }

    /// Replaces what may have caused `failure`, so that a retry can succeed.
    pub fn recover(self: &Arc<Self>, failure: &Failure) {
        // What breaks one connection, such as the failover of a NAT, usually breaks the idle ones too.
        if failure.code.is_none() {
            self.transport.reconnect();
        }
        if failure.rejects_credentials()
            && let Ok(permit) = self.renewing.clone().try_acquire_owned()
        {
            let connection = self.clone();
            tokio::spawn(async move {
                connection.renew_credentials().await;
                sleep(RENEW_INTERVAL).await;
                drop(permit);
            });
        }
    }

    /// A file that is missing or half written leaves the previous credentials in use.
    async fn renew_credentials(&self) {
        let read = self.read_credentials().await;
        let previous_error = std::mem::replace(&mut *self.unreadable.lock(), read.as_ref().err().cloned());
        match read {
            Ok(provider) => {
                let builder = self.client().config().to_builder().identity_cache(IdentityCache::lazy().build());
                *self.client.lock() = Client::from_conf(builder.credentials_provider(provider).build());
            }
            Err(why) if previous_error.as_ref() != Some(&why) => tracing::warn!("store: {why}; the previous credentials stay in use"),
            Err(_) => {}
        }
    }

    async fn read_credentials(&self) -> Result<SharedCredentialsProvider, String> {
        let source = self.config.keys.clone();
        let keys = tokio::task::spawn_blocking(|| source.map(|source| (source.read_again)()).transpose());
        let shared = aws_settings(self.config.region.clone(), keys.await.map_err(|error| error.to_string())??).await;
        if let Some(provider) = shared.credentials_provider()
            && let Ok(Ok(_)) = timeout(STALL_MAX, provider.provide_credentials()).await
        {
            return Ok(provider);
        }
        Err("the AWS settings yield no credentials".into())
    }
}

/// Each call reads the profile files anew.
async fn aws_settings(region: Option<String>, keys: Option<Keys>) -> SdkConfig {
    // The default chain would wait for the instance metadata service. A bucket in another region names that region instead.
    let region = RegionProviderChain::first_try(region.map(Region::new))
        .or_else(EnvironmentVariableRegionProvider::new())
        .or_else(ProfileFileRegionProvider::new())
        .or_else("us-east-1");
    // Only the providers of credentials use this client. They rely on its timeouts.
    let http = aws_smithy_http_client::Builder::new().tls_provider(Provider::Rustls(CryptoMode::Ring)).build_https();
    // The SDK would sign with the time in the last reply's Date header, which a proxy with a wrong clock may have set.
    let mut loader = aws_config::defaults(BehaviorVersion::latest()).http_client(http).region(region).disable_clock_skew_correction(true);
    if let Some(Keys { access_key, secret_key, session_token }) = keys {
        loader = loader.credentials_provider(Credentials::new(access_key, secret_key, session_token, None, "file"));
    }
    loader.load().await
}
