//! Sign-in with OpenID Connect: the roles of `--oidc-file`, and the tokens of their providers. The cluster stores nothing for it.
//!
//! A thread reads the file every second, and refreshes the providers' keys. An invalid change keeps the former rules.
//! No log line has a token or a code.

mod claims;
pub mod code_flow;
mod fetch;
mod provider;
mod rules;
#[cfg(test)]
mod tests;
pub mod token;

pub use claims::Claims;
pub use fetch::{Fetcher, read_secret};
pub use provider::Provider;
pub use rules::{Admin, InvalidRules, ProviderSettings, Role, Rules};

use crate::settings::pem::read_text;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_s3::{Loan, Roles, SignInRefusal, SignedIn, Standing};
use parking_lot::{Mutex, RwLock};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::Instant;

const RELOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Strangers must not be able to fill the log.
const STRANGER_INTERVAL: Duration = Duration::from_secs(1);

pub(crate) struct SignIn {
    file: PathBuf,
    loaded: RwLock<Arc<Loaded>>,
    /// Why the file was not reloaded.
    file_problem: Mutex<Option<String>>,
    fetcher: Arc<Fetcher>,
    runtime: Handle,
    stranger_logged: Mutex<Option<Instant>>,
}

#[derive(Default)]
pub(crate) struct Loaded {
    text: Option<String>,
    pub rules: Rules,
    /// One for each provider of the rules.
    providers: BTreeMap<String, Arc<Provider>>,
    /// The providers of the last rules that were not empty. Their keys outlast a file that is being rewritten.
    last_providers: Vec<Arc<Provider>>,
}

impl SignIn {
    /// It waits for no provider. A successor starts although the file is unusable, and has no roles until it is repaired.
    pub fn start(file: &Path, is_successor: bool) -> anyhow::Result<Arc<SignIn>> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let sign_in = Arc::new(SignIn {
            file: std::path::absolute(file)?,
            loaded: RwLock::default(),
            file_problem: Mutex::default(),
            fetcher: Arc::default(),
            runtime: runtime.handle().clone(),
            stranger_logged: Mutex::default(),
        });
        sign_in.reload().or_else(|why| if is_successor { Ok(()) } else { Err(why) })?;
        let watched = Arc::downgrade(&sign_in);
        std::thread::Builder::new().name("sign-in".into()).spawn(move || runtime.block_on(watch(watched)))?;
        Ok(sign_in)
    }

    pub fn loaded(&self) -> Arc<Loaded> {
        self.loaded.read().clone()
    }

    /// For `status`.
    pub fn problems(&self) -> Vec<String> {
        let loaded = self.loaded();
        let mut problems = Vec::from_iter(self.file_problem.lock().clone());
        if problems.is_empty() && loaded.rules.is_empty() {
            problems.push(format!("{} names no provider, so nobody can sign in", self.file.display()));
        }

        for (name, provider) in &loaded.providers {
            problems.extend(provider.problems().iter().map(|problem| format!("the provider {name}: {problem}")));
        }
        problems
    }

    /// Compares contents, because tools replace files, symbolic links and whole directories. Blocks.
    fn reload(&self) -> anyhow::Result<()> {
        let former = self.loaded();
        let text = read_text("--oidc-file", &self.file)?;
        if former.text.as_ref() == Some(&text) {
            return Ok(());
        }
        let rules = Rules::parse(&text, &self.file)?;

        let provider = |(name, settings): (&String, &ProviderSettings)| (name.clone(), self.provider(settings, &former.last_providers));
        let providers: BTreeMap<_, _> = rules.providers.iter().map(provider).collect();
        let last_providers = if rules.is_empty() { former.last_providers.clone() } else { providers.values().cloned().collect() };

        let role_count = rules.roles.len();
        *self.loaded.write() = Arc::new(Loaded { text: Some(text), rules, providers, last_providers });
        tracing::info!("sign-in: loaded {role_count} roles from {}", self.file.display());
        Ok(())
    }

    /// An edit must also work while the provider is down, so it keeps the signing keys unless it changes their source.
    fn provider(&self, settings: &ProviderSettings, former: &[Arc<Provider>]) -> Arc<Provider> {
        if let Some(unchanged) = former.iter().find(|provider| provider.settings == *settings) {
            return unchanged.clone();
        }

        let provider = Provider::new(settings.clone(), self.fetcher.clone(), self.runtime.clone());
        if let Some(source) = former.iter().find(|provider| provider.settings.has_same_keys(settings)) {
            provider.inherit_keys(source);
        }
        provider
    }

    async fn lend(&self, name: &str, token: &str) -> Result<Loan, SignInRefusal> {
        let loaded = self.loaded();
        let Some(role) = loaded.rules.roles.get(name) else {
            let why = format!("there is no role {:?}", format!("{name:.64}"));
            let mut logged = self.stranger_logged.lock();
            if logged.is_none_or(|at| at.elapsed() >= STRANGER_INTERVAL) {
                *logged = Some(Instant::now());
                tracing::info!("sign-in: {why}");
            }
            return Err(SignInRefusal::Denied(why));
        };
        let claims = loaded.providers[&role.provider].verify(token).await?;
        let loan =
            loaded.admit(name, role, &claims).and_then(|user| loaded.loan(role, user, &claims).ok_or_else(|| "it has no key".into()));
        loan.map_err(|why| {
            tracing::info!("sign-in: {:?} does not get the role {name}: {why}", claims.text("sub").unwrap_or_default());
            SignInRefusal::Denied(why)
        })
    }
}

impl Loaded {
    /// The provider with `console-url`, and its name.
    pub fn console_provider(&self) -> Option<(&String, &Arc<Provider>)> {
        self.providers.iter().find(|(_, provider)| provider.settings.console_url.is_some())
    }

    /// The claims must come from the role's provider.
    pub fn admit(&self, name: &str, role: &Role, claims: &Claims) -> Result<SignedIn, String> {
        role.admit(name, &self.rules.providers[&role.provider], claims)
    }

    /// `None` for a role without a key.
    pub fn loan(&self, role: &Role, signed_in: SignedIn, claims: &Claims) -> Option<Loan> {
        let provider = &self.rules.providers[&role.provider];
        Some(Loan {
            signed_in,
            key: role.key.clone()?,
            seconds_max: role.seconds_max,
            subject: claims.text("sub")?.into(),
            issuer: provider.issuer.clone(),
            audience: provider.audience.clone(),
        })
    }

    pub fn standing(&self, user: &SignedIn) -> Standing {
        match self.role_of(user) {
            Some(_) => Standing::Current,
            None if self.rules.is_empty() => Standing::Suspended,
            None => Standing::Ended,
        }
    }

    /// The role of a session, unless it has changed.
    pub fn role_of(&self, user: &SignedIn) -> Option<&Role> {
        self.rules.roles.get(&user.role).filter(|role| role.hash == user.role_hash)
    }
}

impl Roles for SignIn {
    fn assume<'a>(&'a self, role: &'a str, token: &'a str) -> BoxFuture<'a, Result<Loan, SignInRefusal>> {
        Box::pin(self.lend(role, token))
    }

    fn standing(&self, user: &SignedIn) -> Standing {
        self.loaded.read().standing(user)
    }
}

async fn watch(sign_in: Weak<SignIn>) {
    let mut reported: Vec<String> = Vec::new();
    while let Some(sign_in) = sign_in.upgrade() {
        let problem = sign_in.reload().err().map(|why| format!("the former rules stay in force: {why:#}"));
        *sign_in.file_problem.lock() = problem;
        for provider in sign_in.loaded().providers.values() {
            // The provider keeps the result for `problems`.
            let _ = provider.check_files();
            provider.refresh_if_due();
        }
        let problems = sign_in.problems();
        problems.iter().filter(|problem| !reported.contains(*problem)).for_each(|problem| tracing::warn!("sign-in: {problem}"));
        reported = problems;
        drop(sign_in);
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
}
