//! The settings of a store, and the SDK client that follows from them.

use crate::Location;
use aws_config::environment::EnvironmentVariableRegionProvider;
use aws_config::meta::region::RegionProviderChain;
use aws_config::profile::ProfileFileRegionProvider;
use aws_config::retry::RetryConfig;
use aws_config::timeout::TimeoutConfig;
use aws_config::{BehaviorVersion, Region};
use aws_sdk_s3::Client;
use aws_sdk_s3::config::{Builder, Credentials, RequestChecksumCalculation, ResponseChecksumValidation, StalledStreamProtectionConfig};
use aws_smithy_http_client::tls::Provider;
use aws_smithy_http_client::tls::rustls_provider::CryptoMode;
use std::time::Duration;

#[derive(Clone)]
pub struct Config {
    pub location: Location,
    /// Where this and the next two fields are `None`, the standard AWS settings apply.
    pub endpoint: Option<String>,
    pub region: Option<String>,
    pub keys: Option<Keys>,
    /// How long calls wait during an outage.
    pub timeout: Duration,
    /// The memory for data that the store has not acknowledged yet.
    pub upload_bytes: u64,
}

#[derive(Clone)]
pub struct Keys {
    pub access_key: String,
    pub secret_key: String,
    pub session_token: Option<String>,
}

/// Also fills in the endpoint and the region that the AWS settings supply.
pub(crate) async fn client(config: &mut Config) -> Client {
    // The default chain would wait for the instance metadata service. A bucket in another region names that region instead.
    let region = RegionProviderChain::first_try(config.region.clone().map(Region::new))
        .or_else(EnvironmentVariableRegionProvider::new())
        .or_else(ProfileFileRegionProvider::new())
        .or_else("us-east-1");
    let http = aws_smithy_http_client::Builder::new().tls_provider(Provider::Rustls(CryptoMode::Ring)).build_https();
    let mut loader = aws_config::defaults(BehaviorVersion::latest()).http_client(http).region(region);
    if let Some(Keys { access_key, secret_key, session_token }) = config.keys.clone() {
        loader = loader.credentials_provider(Credentials::new(access_key, secret_key, session_token, None, "file"));
    }
    let shared = loader.load().await;
    config.region = shared.region().map(Region::to_string);
    let configured = std::env::var("AWS_ENDPOINT_URL_S3").ok().or(shared.endpoint_url().map(String::from));
    config.endpoint = config.endpoint.take().or(configured.filter(|url| !url.is_empty()));
    // Objects carry their own checksums, and `retry` handles retries and stalls.
    let builder = Builder::from(&shared)
        .request_checksum_calculation(RequestChecksumCalculation::WhenRequired)
        .response_checksum_validation(ResponseChecksumValidation::WhenRequired)
        .retry_config(RetryConfig::disabled())
        .timeout_config(TimeoutConfig::disabled())
        .stalled_stream_protection(StalledStreamProtectionConfig::disabled());
    Client::from_conf(match &config.endpoint {
        Some(url) => builder.endpoint_url(url).force_path_style(true).build(),
        None => builder.build(),
    })
}
