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
pub use rules::{Admin, InvalidRules, Role, Rules};

use crate::settings::pem::read_text;
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_s3::{Loan, Roles, SignInRefusal, SignedIn};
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
        let failing = loaded.providers.iter().filter_map(|(name, provider)| Some(format!("the provider {name}: {}", provider.error()?)));
        let file_problem = self.file_problem.lock().clone();
        file_problem.into_iter().chain(failing).collect()
    }

    /// Compares contents, because tools replace files, symbolic links and whole directories. Blocks.
    fn reload(&self) -> anyhow::Result<()> {
        let former = self.loaded();
        let text = read_text("--oidc-file", &self.file)?;
        if former.text.as_ref() == Some(&text) {
            return Ok(());
        }
        let rules = Rules::parse(&text, &self.file)?;
        let mut providers = BTreeMap::new();
        for (name, settings) in &rules.providers {
            // A change of the roles must also work while a provider is down.
            let kept = former.providers.get(name).filter(|provider| provider.settings == *settings).cloned();
            providers
                .insert(name.clone(), kept.unwrap_or_else(|| Provider::new(settings.clone(), self.fetcher.clone(), self.runtime.clone())));
        }
        tracing::info!("sign-in: loaded {} roles from {}", rules.roles.len(), self.file.display());
        *self.loaded.write() = Arc::new(Loaded { text: Some(text), rules, providers });
        Ok(())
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
        role.admits(claims)?;
        let user = claims.user(&self.rules.providers[&role.provider].user_claim)?;
        Ok(SignedIn { user, role: name.into(), role_hash: role.hash.clone() })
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

    /// The role of a session, unless it has changed.
    pub fn role_of(&self, user: &SignedIn) -> Option<&Role> {
        self.rules.roles.get(&user.role).filter(|role| role.hash == user.role_hash)
    }
}

impl Roles for SignIn {
    fn assume<'a>(&'a self, role: &'a str, token: &'a str) -> BoxFuture<'a, Result<Loan, SignInRefusal>> {
        Box::pin(self.lend(role, token))
    }

    fn is_current(&self, user: &SignedIn) -> bool {
        self.loaded.read().role_of(user).is_some()
    }
}

async fn watch(sign_in: Weak<SignIn>) {
    let mut reported: Vec<String> = Vec::new();
    while let Some(sign_in) = sign_in.upgrade() {
        let problem = sign_in.reload().err().map(|why| format!("the former rules stay in force: {why:#}"));
        *sign_in.file_problem.lock() = problem;
        sign_in.loaded().providers.values().for_each(Provider::refresh_if_due);
        let problems = sign_in.problems();
        problems.iter().filter(|problem| !reported.contains(*problem)).for_each(|problem| tracing::warn!("sign-in: {problem}"));
        reported = problems;
        drop(sign_in);
        tokio::time::sleep(RELOAD_INTERVAL).await;
    }
}
