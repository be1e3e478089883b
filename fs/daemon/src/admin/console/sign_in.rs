//! The console's calls for a sign-in with OpenID Connect, which need no credential, and the admin credential that they issue.
//!
//! That credential is a prefix, and URL-safe base64 of these lines, sealed with the cluster's key:
//!
//! ```text
//! holdfast-admin-1
//! the expiry, in seconds since 1970
//! the user
//! the role
//! the role's hash
//! ```
//!
//! Only the console accepts it. Its rights are those of the role at the time of each call.

use super::{Failure, KEY_TIMEOUT};
use crate::admin::access::{Caller, User};
use crate::admin::audit;
use crate::admin::control::Cluster;
use crate::api::{Kind, malformed};
use crate::node::status::clocks::now_ms;
use crate::sign_in::code_flow::Account;
use crate::sign_in::{Admin, Claims, Loaded, Role};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_objstore_s3::{ConsoleCall, KeyStore, Keys, SignInRefusal, SignedIn, Standing};
use serde_json::{Value, json};
use std::net::IpAddr;
use tokio::time::timeout;

pub(super) const METHODS: [&str; 3] = ["GetSignIn", "BeginSignIn", "FinishSignIn"];
pub(super) const PREFIX: &str = "holdfast-user-";
const FIRST_LINE: &str = "holdfast-admin-1";
/// A change at the provider takes effect only with the next sign-in.
const ADMIN_SECONDS_MAX: i64 = 3600;

impl From<SignInRefusal> for Failure {
    fn from(refusal: SignInRefusal) -> Self {
        match refusal {
            SignInRefusal::Unavailable(_) | SignInRefusal::UnknownKey => Failure::NotStarted(refusal.to_string()),
            _ => Failure::Unauthenticated(refusal.to_string()),
        }
    }
}

pub(super) async fn answer(control: &Cluster, call: ConsoleCall) -> Result<Value, Failure> {
    let loaded = control.node.roles().map(|roles| roles.loaded()).unwrap_or_default();
    let provider = loaded.console_provider();
    if call.method == "GetSignIn" {
        return Ok(json!({ "provider": provider.map(|(name, provider)| json!({ "name": name, "url": provider.settings.console_url })) }));
    }
    let (name, provider) = provider.ok_or_else(|| Kind::NotFound.because("no provider of this gateway has console-url"))?;
    let body = call.body.await.map_err(|why| Kind::Invalid.because(why))?;
    if call.method == "BeginSignIn" {
        return Ok(json!({ "url": provider.begin(serde_json::from_slice(&body).map_err(malformed)?).await? }));
    }

    let request = serde_json::from_slice(&body).map_err(malformed)?;
    let Account { claims, userinfo_error } = provider.finish(request, loaded.rules.claims_read(name)).await?;
    let subject = claims.json()["sub"].as_str().unwrap_or_default();
    if let Some(why) = &userinfo_error {
        tracing::info!("sign-in: {subject:?} has only the claims of the ID token: {why}");
        // The session would lack the user's name for as long as it lasts.
        if !claims.has(&provider.settings.user_claim) {
            return Err(lacks_claims(why));
        }
    }

    let mut offers = Vec::new();
    let mut refusals = Vec::new();
    for (role_name, role) in &loaded.rules.roles {
        if role.provider != *name {
            continue;
        }
        match loaded.admit(role_name, role, &claims) {
            Ok(user) => offers.push(offer(control, &call.keys, call.address, &loaded, role, user, &claims).await),
            Err(why) => refusals.push(format!("{role_name}: {why}")),
        }
    }
    if offers.is_empty() {
        tracing::info!("sign-in: {subject:?} gets no role; {}", refusals.join("; "));
        if let Some(why) = &userinfo_error {
            return Err(lacks_claims(why));
        }
        return Err(Failure::Unauthenticated("your account has no role here; ask an administrator, whose log says why".into()));
    }
    Ok(json!({ "roles": offers }))
}

fn lacks_claims(userinfo_error: &str) -> Failure {
    Failure::NotStarted(format!("the ID token lacks a claim that the rules need, and the provider's userinfo has failed: {userinfo_error}"))
}

/// The credentials of one role. The rights of several roles are never merged.
async fn offer(control: &Cluster, keys: &Keys, address: IpAddr, loaded: &Loaded, role: &Role, user: SignedIn, claims: &Claims) -> Value {
    let name = if user.user.is_empty() { claims.json()["sub"].as_str().unwrap_or_default() } else { user.user.as_str() };
    let read_only = role.admin != Some(Admin::Full);
    let caller = Caller::User(User { name: name.into(), role: user.role.clone(), read_only, address });
    let entry = audit::Entry::begin(&caller, "sign in".into());
    let mut offer = json!({ "role": user.role, "user": name, "read_only": read_only });
    if role.admin.is_some() {
        let expires_s = now_ms() / 1000 + role.seconds_max.min(ADMIN_SECONDS_MAX);
        let lines = format!("{FIRST_LINE}\n{expires_s}\n{name}\n{}\n{}", user.role, user.role_hash);
        match in_time(control.keyring.seal(lines.as_bytes())).await {
            Ok(sealed) => offer["credential"] = format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(sealed)).into(),
            Err(why) => offer["refusal"] = why.into(),
        }
    }
    if let Some(loan) = loaded.loan(role, user.clone(), claims) {
        match in_time(keys.console_key(&loan)).await {
            Ok(key) => offer["key"] = key,
            Err(why) => offer["refusal"] = why.into(),
        }
    }
    entry.end(Ok(None));
    offer
}

async fn in_time<T>(issue: impl Future<Output = Result<T, String>>) -> Result<T, String> {
    timeout(KEY_TIMEOUT, issue).await.unwrap_or_else(|_| Err("the cluster does not answer".into()))
}

/// The page forgets a credential that is unauthenticated, and keeps it after any other failure.
pub(super) fn holder(control: &Cluster, credential: &str, address: IpAddr) -> Result<Caller, Failure> {
    let ended = || Failure::Unauthenticated("the session has ended, or its role has changed; sign in again".into());
    let user = open(control, credential).ok_or_else(ended)?;
    let loaded = control.node.roles().ok_or_else(ended)?.loaded();
    if loaded.standing(&user) == Standing::Suspended {
        return Err(Failure::NotStarted("the gateway has no rules for sign-in at the moment".into()));
    }

    let admin = loaded.role_of(&user).and_then(|role| role.admin).ok_or_else(ended)?;
    Ok(Caller::User(User { name: user.user, role: user.role, read_only: admin != Admin::Full, address }))
}

/// `None` if the credential is forged or has expired.
fn open(control: &Cluster, credential: &str) -> Option<SignedIn> {
    let sealed = URL_SAFE_NO_PAD.decode(credential.strip_prefix(PREFIX)?).ok()?;
    parse(&control.keyring.open(&sealed)?, now_ms())
}

pub fn parse(plaintext: &[u8], now_ms: i64) -> Option<SignedIn> {
    let lines = Vec::from_iter(std::str::from_utf8(plaintext).ok()?.split('\n'));
    let [FIRST_LINE, expires_s, name, role, role_hash] = lines[..] else { return None };
    if expires_s.parse::<i64>().ok()? <= now_ms / 1000 {
        return None;
    }
    Some(SignedIn { user: name.into(), subject: String::new(), role: role.into(), role_hash: role_hash.into() })
}
