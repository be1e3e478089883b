//! STS AssumeRole: a key issues a temporary key with its own rights or fewer.
//!
//! As in MinIO, the role that it names has no effect. Only [`web_identity`] has roles.

pub mod caller_identity;
pub mod token;
pub mod web_identity;

use crate::access::Caller;
use crate::auth::Keys;
use crate::error;
use crate::policy::{Policy, without_white_space};
use s3s::dto::{AssumeRoleOutput, AssumedRoleUser, Credentials};
use s3s::{S3Error, S3Result, s3_error};
use std::collections::BTreeSet;
use std::num::IntErrorKind;
use token::Claims;

pub const ACTIONS: [&str; 3] = ["AssumeRole", web_identity::ACTION, caller_identity::ACTION];
/// Tools expect twelve digits. Policies and roles ignore the number.
const ACCOUNT: &str = "000000000000";
const SECONDS_DEFAULT: i64 = 3600;
const SECONDS_MAX: i64 = 12 * 3600;
/// Twice AWS's limit. The token then still fits the 8 KiB that proxies allow for a header.
const POLICY_BYTES_MAX: usize = 4096;

pub struct AssumeRole(Parameters);

/// What both actions take.
struct Parameters {
    seconds: i64,
    policy: Option<String>,
}

impl Keys {
    /// A temporary key with the root key's rights, for the holder of a console link.
    pub async fn temporary_root_key(&self) -> Result<serde_json::Value, String> {
        let root = self.root.caller().ok_or("this node does not know the root key yet")?;
        let issued = AssumeRole(Parameters { seconds: SECONDS_MAX, policy: None }).run(self, &root).await;
        let issued = issued.map_err(|error| error.message().unwrap_or_default().to_string())?;
        let key = issued.credentials.expect("AssumeRole returns a key");
        let expires_s = time::OffsetDateTime::from(key.expiration).unix_timestamp();
        Ok(
            serde_json::json!({ "id": key.access_key_id, "secret": key.secret_access_key, "token": key.session_token, "expires_s": expires_s }),
        )
    }
}

pub fn invalid(why: String) -> S3Error {
    error::custom("ValidationError", 400, why)
}

fn assumed_role_arn(role: &str, temporary_id: &str) -> String {
    format!("arn:aws:sts::{ACCOUNT}:assumed-role/{role}/{temporary_id}")
}

fn has_action(form: &[u8], action: &str) -> bool {
    form_urlencoded::parse(form).any(|(name, value)| name == "Action" && value == action)
}

fn element(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;"))
}

/// The XML of an action for which s3s has no type.
fn reply(action: &str, result: &str) -> String {
    let namespace = "https://sts.amazonaws.com/doc/2011-06-15/";
    format!("<{action}Response xmlns=\"{namespace}\"><{action}Result>{result}</{action}Result></{action}Response>")
}

/// A longer duration is shortened, because MinIO's SDKs ask for the lifetime of the provider's token. The reply has the real expiry.
fn duration_seconds(text: &str) -> S3Result<i64> {
    match text.parse::<i64>() {
        Ok(seconds) if seconds > 0 => Ok(seconds.min(SECONDS_MAX)),
        Err(error) if *error.kind() == IntErrorKind::PosOverflow => Ok(SECONDS_MAX),
        _ => Err(invalid("DurationSeconds is a positive whole number.".into())),
    }
}

impl Parameters {
    /// Refuses every parameter that could narrow the key and is not evaluated. The action reads those in `own`.
    fn parse(form: &[u8], own: &[&str]) -> S3Result<Self> {
        let (mut request, mut seen) = (Self { seconds: SECONDS_DEFAULT, policy: None }, BTreeSet::new());
        for (name, value) in form_urlencoded::parse(form) {
            match &*name {
                _ if !seen.insert(name.clone()) => return Err(invalid(format!("The parameter {name:.64} is given twice."))),
                "DurationSeconds" => request.seconds = duration_seconds(&value)?,
                "Policy" => request.policy = Some(without_white_space(&value)),
                "Action" | "Version" | "RoleArn" | "RoleSessionName" | "ExternalId" | "SourceIdentity" => {}
                // MinIO's label for revoking keys. No temporary key can be revoked alone here.
                "TokenRevokeType" => {}
                other if own.contains(&other) => {}
                // No policy can refer to session tags.
                _ if name.starts_with("Tags") || name.starts_with("TransitiveTagKeys") => {}
                // SDKs send an empty list as a name without a value.
                "PolicyArns" | "ProvidedContexts" if value.is_empty() => {}
                _ => return Err(invalid(format!("The parameter {name:.64} is not supported."))),
            }
        }
        if request.policy.as_ref().is_some_and(|policy| policy.len() > POLICY_BYTES_MAX) {
            let why = format!("A session policy has at most {POLICY_BYTES_MAX} bytes, not counting white space.");
            return Err(error::custom("PackedPolicyTooLarge", 400, why));
        }
        Ok(request)
    }

    fn check_policy(&self, parent: &Caller) -> S3Result<()> {
        if let Some(Err(why)) = self.policy.as_ref().map(|text| Policy::parse_identity(text, parent.dialect())) {
            return Err(error::custom("MalformedPolicyDocument", 400, format!("The policy is refused: {why:.500}.")));
        }
        Ok(())
    }
}

impl AssumeRole {
    pub fn parse(form: &[u8]) -> S3Result<Self> {
        if !has_action(form, "AssumeRole") {
            return Err(error::custom("InvalidAction", 400, format!("The STS actions are {}.", ACTIONS.join(", "))));
        }
        Parameters::parse(form, &[]).map(Self)
    }

    pub async fn run(self, keys: &Keys, parent: &Caller) -> S3Result<AssumeRoleOutput> {
        let Some(parent_id) = parent.access_key().filter(|_| !parent.is_temporary()) else {
            return Err(s3_error!(AccessDenied, "A temporary key cannot issue another one."));
        };
        if parent.link().is_some() {
            return Err(s3_error!(AccessDenied, "This key is that of a link to a folder. Open the link instead."));
        }
        self.0.check_policy(parent)?;

        let ((id, secret), expires_s) = (token::generate_pair(), parent.end_of_session(self.0.seconds));
        let claims = Claims {
            id,
            secret,
            parent: parent_id.into(),
            parent_fingerprint: parent.fingerprint(),
            expires_s,
            signed_in: None,
            policy: self.0.policy,
        };
        let user = AssumedRoleUser { arn: assumed_role_arn(parent_id, &claims.id), assumed_role_id: claims.id.clone() };
        let credentials = Credentials {
            session_token: keys.session_token(&claims).await?,
            access_key_id: claims.id,
            secret_access_key: claims.secret,
            expiration: crate::info::timestamp(expires_s.saturating_mul(1_000_000_000)),
        };
        Ok(AssumeRoleOutput { assumed_role_user: Some(user), credentials: Some(credentials), ..Default::default() })
    }
}
