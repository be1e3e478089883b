//! One identity provider, and the keys and endpoints that it has published.
//!
//! Its requests run as tasks of their own. So a client that disconnects cannot cancel a refresh that others wait for.

use super::claims::Claims;
use super::fetch::{Fetch, Fetcher, checked_url, read_secret};
use super::rules::{KeySource, ProviderSettings};
use super::token::{ALGORITHMS, SigningKey, Token, signing_keys, unlisted_client};
use crate::settings::pem::{read_pem, read_text};
use holdfast_objstore_s3::SignInRefusal;
use parking_lot::Mutex;
use serde_json::Value;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

const REFRESH_AFTER: Duration = Duration::from_secs(3600);
/// The least time between two refreshes. Anybody can send a token with an unknown key.
pub(super) const REFRESH_PAUSE: Duration = Duration::from_secs(10);
/// In an outage, the keys are trusted for this long.
const KEEP_FOR: Duration = Duration::from_secs(24 * 3600);

pub struct Provider {
    pub settings: ProviderSettings,
    pub(super) fetcher: Arc<Fetcher>,
    pub(super) runtime: Handle,
    state: Mutex<State>,
    refreshing: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct State {
    published: Option<Arc<Published>>,
    /// The end of the last refresh.
    attempted: Option<Instant>,
    error: Option<String>,
    /// Why a file of the settings was unusable at the last check.
    file_error: Option<String>,
    /// About the first accepted token of a client that the settings do not name.
    client_warning: Option<String>,
}

pub struct Published {
    pub keys: Vec<SigningKey>,
    /// Null if the provider needs no discovery.
    discovery: Value,
    fetched: Instant,
}

impl Published {
    /// A remote provider must not direct requests to this machine's loopback ports.
    pub(super) fn endpoint(&self, name: &str) -> Result<&str, String> {
        let url = self.discovery[name].as_str().ok_or_else(|| format!("its discovery document has no {name}"))?;
        let is_https = checked_url(url).map_err(|why| format!("its {name} is refused: {why}"))?.scheme_str() == Some("https");
        let is_local = self.discovery["issuer"].as_str().is_some_and(|issuer| issuer.starts_with("http://"));
        if is_https || is_local { Ok(url) } else { Err(format!("its {name} does not use HTTPS")) }
    }

    pub(super) fn has(&self, name: &str) -> bool {
        !self.discovery[name].is_null()
    }

    pub(super) fn lists(&self, name: &str, wanted: &str) -> bool {
        self.discovery[name].as_array().is_some_and(|values| values.iter().any(|value| value == wanted))
    }
}

impl Provider {
    /// `runtime` may be blocked by reads of the provider's files.
    pub fn new(settings: ProviderSettings, fetcher: Arc<Fetcher>, runtime: Handle) -> Arc<Provider> {
        Arc::new(Provider { settings, fetcher, runtime, state: Mutex::default(), refreshing: Default::default() })
    }

    /// Takes the keys of `former`, whose settings must have the same source for them.
    pub(super) fn inherit_keys(&self, former: &Provider) {
        debug_assert!(self.settings.has_same_keys(&former.settings));
        let former = former.state.lock();
        *self.state.lock() = State { published: former.published.clone(), error: former.error.clone(), ..State::default() };
    }

    pub async fn verify(self: &Arc<Self>, token: &str) -> Result<Claims, SignInRefusal> {
        self.verify_parsed(&Token::parse(token)?).await
    }

    pub(super) async fn verify_parsed(self: &Arc<Self>, token: &Token<'_>) -> Result<Claims, SignInRefusal> {
        let claims = self.verify_with_fresh_keys(token).await?;
        if let Some((claim, client)) = unlisted_client(&claims, &self.settings) {
            self.state.lock().client_warning.get_or_insert_with(|| {
                format!("a token of another client is accepted ({claim} is {client}); list the allowed ones in `clients`, which may be []")
            });
        }
        Ok(claims)
    }

    async fn verify_with_fresh_keys(self: &Arc<Self>, token: &Token<'_>) -> Result<Claims, SignInRefusal> {
        let arrived = Instant::now();
        if let Some(published) = self.current()
            && let Some(claims) = token.verify(&published.keys, &self.settings)?
        {
            return Ok(claims);
        }

        let published = self.refreshed().await.map_err(SignInRefusal::Unavailable)?;
        match token.verify(&published.keys, &self.settings)? {
            Some(claims) => Ok(claims),
            None if published.fetched < arrived && !token.names_one_of(&published.keys) => Err(SignInRefusal::UnknownKey),
            None => Err(SignInRefusal::InvalidToken("no key of the provider has made its signature".into())),
        }
    }

    pub async fn published(self: &Arc<Self>) -> Result<Arc<Published>, String> {
        // Keys that were inherited from settings without a console may have come without discovery.
        match self.current().filter(|published| self.settings.console_url.is_none() || !published.discovery.is_null()) {
            Some(published) => Ok(published),
            None => self.refreshed().await,
        }
    }

    /// Reads the files that a sign-in or a refresh will need. Blocks.
    pub fn check_files(&self) -> Result<(), String> {
        let checked = read_files(&self.settings);
        self.state.lock().file_error = checked.clone().err();
        checked
    }

    pub fn client_warning(&self) -> Option<String> {
        self.state.lock().client_warning.clone()
    }

    /// An unusable file hides the error of the last refresh, which it may have caused.
    pub(super) fn problems(&self) -> Vec<String> {
        let state = self.state.lock();
        state.file_error.as_ref().or(state.error.as_ref()).into_iter().chain(&state.client_warning).cloned().collect()
    }

    /// Why the last refresh has failed.
    fn error(&self) -> Option<String> {
        self.state.lock().error.clone()
    }

    pub(super) fn refresh_if_due(self: &Arc<Self>) {
        let lasts = if matches!(self.settings.keys, KeySource::File(_)) && self.settings.console_url.is_none() {
            REFRESH_PAUSE
        } else {
            REFRESH_AFTER
        };
        let is_new = self.state.lock().attempted.is_none();
        let is_due = is_new || self.error().is_some() || self.current().is_none_or(|published| published.fetched.elapsed() >= lasts);
        if is_due && self.refreshing.try_lock().is_ok() {
            self.runtime.spawn(self.clone().refresh());
        }
    }

    fn current(&self) -> Option<Arc<Published>> {
        self.state.lock().published.clone().filter(|published| published.fetched.elapsed() < KEEP_FOR)
    }

    async fn refreshed(self: &Arc<Self>) -> Result<Arc<Published>, String> {
        self.runtime.spawn(self.clone().refresh()).await.map_err(|_| "the gateway is stopping")?;
        self.error().map_or_else(|| self.current().ok_or_else(|| "its keys are outdated".into()), Err)
    }

    async fn refresh(self: Arc<Self>) {
        let _turn = self.refreshing.lock().await;
        if self.state.lock().attempted.is_some_and(|end| end.elapsed() < REFRESH_PAUSE) {
            return;
        }
        let loaded = self.load().await;
        let mut state = self.state.lock();
        state.attempted = Some(Instant::now());
        match loaded {
            Ok(published) => {
                state.published = Some(Arc::new(published));
                state.error = None;
            }
            Err(why) => state.error = Some(why),
        }
    }

    pub(super) fn request<'a>(&'a self, url: &'a str, bearer: Option<&str>) -> Fetch<'a> {
        let authorization = bearer.map(|token| format!("Bearer {token}"));
        Fetch { url, ca_file: self.settings.ca_file.as_deref(), authorization, form: None }
    }

    async fn get(&self, url: &str, bearer: Option<&str>) -> Result<Value, String> {
        self.fetcher.json(self.request(url, bearer)).await
    }

    async fn load(&self) -> Result<Published, String> {
        let ProviderSettings { issuer, keys, console_url, .. } = &self.settings;
        let mut published = Published { keys: Vec::new(), discovery: Value::Null, fetched: Instant::now() };

        if *keys == KeySource::Discovery || console_url.is_some() {
            published.discovery = self.get(&format!("{}/.well-known/openid-configuration", issuer.trim_end_matches('/')), None).await?;
            let named = published.discovery["issuer"].as_str().unwrap_or_default();
            if named != issuer {
                return Err(format!("it calls itself {:?}; write exactly that as its issuer", format!("{named:.200}")));
            }
        }

        let set = match keys {
            KeySource::Discovery => self.get(published.endpoint("jwks_uri")?, None).await?,
            KeySource::Url { url, bearer_file } => {
                let bearer = bearer_file.as_deref().map(|file| read_secret("bearer-file", file)).transpose()?;
                self.get(url, bearer.as_deref()).await?
            }
            KeySource::File(file) => {
                let text = read_text("jwks-file", file).map_err(|why| format!("{why:#}"))?;
                serde_json::from_str(&text).map_err(|error| format!("jwks-file {} is not JSON at line {}", file.display(), error.line()))?
            }
        };

        published.keys = signing_keys(&set);
        if published.keys.is_empty() {
            return Err(format!("it publishes no signing key for {ALGORITHMS}"));
        }
        Ok(published)
    }
}

fn read_files(settings: &ProviderSettings) -> Result<(), String> {
    if let Some(file) = &settings.client_secret_file {
        read_secret("client-secret-file", file)?;
    }
    if let KeySource::Url { bearer_file: Some(file), .. } = &settings.keys {
        read_secret("bearer-file", file)?;
    }
    if let Some(file) = &settings.ca_file {
        read_pem("ca-file", file, "CERTIFICATE").map_err(|why| format!("{why:#}"))?;
    }
    Ok(())
}
