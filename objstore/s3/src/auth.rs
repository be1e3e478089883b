//! Finds the key that a request names: the root key, one from `holdfast key create`, or a temporary one.

use crate::access::Caller;
use crate::policy::Policy;
use crate::sts::token::{self, Claims};
use crate::sts::web_identity::{Roles, SignedIn, Standing};
use holdfast_objstore_base::BoxFuture;
use holdfast_objstore_proto::access::{AccessKey, Dialect, KeyPolicy, KeyValidity, hour_of};
use parking_lot::{Mutex, RwLock};
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use std::collections::HashMap;
use std::sync::Arc;

/// The cache of parsed policies starts again when their texts have this many bytes.
const CACHE_BYTES_MAX: usize = 512 << 10;

/// A key with its secret in plain text, so it has no `Debug`.
pub struct KeyRecord {
    pub key: AccessKey,
    pub secret: String,
    pub policy: Option<KeyPolicy>,
    pub validity: KeyValidity,
    pub last_used_ns: Option<u64>,
}

pub trait KeyStore: Send + Sync {
    /// Reflects every creation and deletion that was acknowledged before the call, or fails with the reason. `id` is untrusted.
    fn find<'a>(&'a self, id: &'a str) -> BoxFuture<'a, Result<Option<Arc<KeyRecord>>, String>>;
    /// Records in the background that the key has signed a request in this hour.
    fn note_use(&self, id: &str, hour_ns: u64);
    /// Encrypts and authenticates with a key that all gateways of the cluster have, also after a restart.
    fn seal<'a>(&'a self, plaintext: &'a [u8]) -> BoxFuture<'a, Result<Vec<u8>, String>>;
    /// `None` unless this cluster sealed exactly these bytes, and has not rotated its keys since.
    fn open(&self, sealed: &[u8]) -> Option<Vec<u8>>;
}

/// Clones share the key, so a change reaches a running gateway.
#[derive(Clone, Default)]
pub struct RootKey(Arc<RwLock<Option<Caller>>>);

impl RootKey {
    pub fn set(&self, access_key: String, secret_key: String) {
        *self.0.write() = Some(Caller::root(access_key, secret_key));
    }

    /// It changes with the secret, and does not reveal it.
    pub fn fingerprint(&self) -> String {
        self.caller().map(|root| root.fingerprint()).unwrap_or_default()
    }

    pub fn has_id(&self, id: &str) -> bool {
        self.with_id(id).is_some()
    }

    pub(crate) fn caller(&self) -> Option<Caller> {
        self.0.read().clone()
    }

    fn with_id(&self, id: &str) -> Option<Caller> {
        self.0.read().as_ref().filter(|root| root.access_key() == Some(id)).cloned()
    }
}

#[derive(Clone)]
pub struct Keys {
    pub(crate) root: RootKey,
    pub(crate) roles: Option<Arc<dyn Roles>>,
    store: Arc<dyn KeyStore>,
    parsed: Arc<Mutex<ParsedPolicies>>,
    serves_console: bool,
}

#[derive(Default)]
struct ParsedPolicies {
    by_text: HashMap<Dialect, HashMap<String, Arc<Policy>>>,
    bytes: usize,
}

fn unavailable(why: String) -> S3Error {
    tracing::warn!("cannot look up an S3 access key: {why}");
    s3_error!(ServiceUnavailable, "The access key cannot be checked at the moment; try again.")
}

fn now_ns() -> u64 {
    time::OffsetDateTime::now_utc().unix_timestamp_nanos().try_into().unwrap_or_default()
}

impl Keys {
    pub fn new(root: RootKey, store: Arc<dyn KeyStore>) -> Self {
        Self { root, roles: None, store, parsed: Arc::default(), serves_console: false }
    }

    pub fn with_roles(self, roles: Arc<dyn Roles>) -> Self {
        Self { roles: Some(roles), ..self }
    }

    /// The console forgets a key that is reported as invalid, so on its port a suspended session is only unavailable.
    pub(crate) fn for_console(self) -> Self {
        Self { serves_console: true, ..self }
    }

    /// The holder of a permanent key that works now.
    pub(crate) async fn find(&self, id: &str) -> S3Result<Caller> {
        let caller = self.find_any(id).await?;
        match caller.validity().and_then(|validity| validity.refusal(now_ns())) {
            Some(state) => Err(s3_error!(InvalidAccessKeyId, "The access key is {state}.")),
            None => Ok(caller),
        }
    }

    /// Call it only once the caller is proven, because anybody can name a key.
    pub(crate) fn note_use(&self, caller: &Caller) {
        let Some(record) = caller.stored_record() else { return };
        let hour_ns = hour_of(now_ns());
        if record.last_used_ns < Some(hour_ns) {
            self.store.note_use(&record.key.id, hour_ns);
        }
    }

    /// The holder of a permanent key, even of an expired or disabled one.
    pub(crate) async fn find_any(&self, id: &str) -> S3Result<Caller> {
        if let Some(root) = self.root.with_id(id) {
            return Ok(root);
        }
        let record = self.store.find(id).await.map_err(unavailable)?.ok_or_else(|| s3_error!(InvalidAccessKeyId))?;
        Ok(Caller::with_key(record, |text, dialect| self.parse(text, dialect)))
    }

    /// The holder of any key. The request's signature has yet to prove that it comes from this caller.
    pub(crate) async fn claimed(&self, id: &str, session_token: Option<&str>) -> S3Result<Caller> {
        let Some(session_token) = session_token.filter(|_| token::is_temporary_id(id)) else { return self.find(id).await };
        let claims = Claims::open(&*self.store, session_token).filter(|claims| claims.id == id);
        let claims =
            claims.ok_or_else(|| s3_error!(InvalidToken, "The session token is damaged, or belongs to another key or cluster."))?;
        if claims.expires_s <= time::OffsetDateTime::now_utc().unix_timestamp() {
            return Err(s3_error!(ExpiredToken, "The session token has expired."));
        }
        if let Some(user) = &claims.signed_in {
            self.check_role(user)?;
        }
        match self.find(&claims.parent).await {
            Ok(parent) if parent.fingerprint() == claims.parent_fingerprint => {
                let policy = claims.policy.map(|text| self.parse(&text, parent.dialect()));
                Ok(parent.temporary(claims.secret, policy, claims.signed_in))
            }
            Err(e) if *e.code() != S3ErrorCode::InvalidAccessKeyId => Err(e),
            _ => Err(s3_error!(
                InvalidAccessKeyId,
                "The key that issued this temporary key was deleted or replaced, or is expired or disabled."
            )),
        }
    }

    fn check_role(&self, user: &SignedIn) -> S3Result<()> {
        match self.roles.as_ref().map_or(Standing::Ended, |roles| roles.standing(user)) {
            Standing::Current => Ok(()),
            Standing::Suspended if self.serves_console => {
                Err(s3_error!(ServiceUnavailable, "The gateway has no rules for sign-in at the moment; try again."))
            }
            Standing::Suspended | Standing::Ended => {
                Err(s3_error!(InvalidAccessKeyId, "The role of this temporary key was changed or removed, or this gateway lacks it."))
            }
        }
    }

    /// The present rights of a caller who was authenticated earlier. Fails if its key has ended or has a new secret.
    pub(crate) async fn refresh(&self, caller: &Caller, session_token: Option<&str>) -> S3Result<Caller> {
        let present = match session_token.filter(|_| caller.is_temporary()).and_then(|token| Claims::open(&*self.store, token)) {
            Some(claims) => self.claimed(&claims.id, session_token).await?,
            None => self.find(caller.access_key().unwrap_or_default()).await?,
        };
        if present.fingerprint() == caller.fingerprint() { Ok(present) } else { Err(s3_error!(InvalidAccessKeyId)) }
    }

    pub(crate) async fn session_token(&self, claims: &Claims) -> S3Result<String> {
        claims.seal(&*self.store).await.map_err(unavailable)
    }

    fn parse(&self, text: &str, dialect: Dialect) -> Arc<Policy> {
        if let Some(policy) = self.parsed.lock().by_text.get(&dialect).and_then(|policies| policies.get(text)) {
            return policy.clone();
        }
        let policy = Arc::new(Policy::parse_identity(text, dialect).unwrap_or_else(|why| {
            tracing::warn!("the policy of an access key cannot be read, and denies everything: {why}");
            Policy::deny_all()
        }));
        let mut parsed = self.parsed.lock();
        if parsed.bytes + text.len() > CACHE_BYTES_MAX {
            *parsed = ParsedPolicies::default();
        }
        parsed.bytes += text.len();
        parsed.by_text.entry(dialect).or_default().insert(text.into(), policy.clone());
        policy
    }
}
