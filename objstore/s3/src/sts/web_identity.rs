//! STS AssumeRoleWithWebIdentity: a token of an identity provider buys a temporary key.
//!
//! A role lends an existing key. The temporary key has that key's rights, and ends with it or with the role.

use super::token::{self, Claims};
use super::{Parameters, assumed_role_arn, element, invalid, reply};
use crate::access::Caller;
use crate::auth::Keys;
use crate::error;
use holdfast_objstore_base::BoxFuture;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};
use serde_json::{Value, json};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

pub(super) const ACTION: &str = "AssumeRoleWithWebIdentity";
/// Only the first is read. MinIO's SDKs add the provider's other tokens, and the role already names the provider.
const PARAMETERS: [&str; 4] = ["WebIdentityToken", "WebIdentityAccessToken", "WebIdentityRefreshToken", "ProviderId"];

/// The rules that say who may borrow which key.
pub trait Roles: Send + Sync {
    /// Verifies the token with the role's provider. Both arguments are untrusted.
    fn assume<'a>(&'a self, role: &'a str, token: &'a str) -> BoxFuture<'a, Result<Loan, SignInRefusal>>;
    fn standing(&self, user: &SignedIn) -> Standing;
}

/// What the present rules say about a session. Only a current session has rights.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    Current,
    /// The rules are empty, as they are while a tool rewrites their file.
    Suspended,
    /// The role was changed or removed.
    Ended,
}

/// No field has a control character.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SignedIn {
    /// Empty if the token lacks the claim that names users.
    pub user: String,
    /// The token's `sub` if `user` is empty, and otherwise empty. It is only for logs.
    pub subject: String,
    pub role: String,
    /// It changes with the role's definition, its issuer and its audience.
    pub role_hash: String,
}

impl SignedIn {
    /// The value of `${oidc:user}`, or why it has none.
    pub fn variable(&self) -> Result<&str, &'static str> {
        if self.user.is_empty() {
            Err("the token lacks the claim of user-claim")
        } else if self.user.contains('/') {
            // One user's prefix could lie inside another's.
            Err("the user's name has a slash")
        } else {
            Ok(&self.user)
        }
    }
}

/// The key that a user may borrow.
pub struct Loan {
    pub signed_in: SignedIn,
    pub key: String,
    pub seconds_max: i64,
    pub subject: String,
    pub issuer: String,
    pub audience: String,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SignInRefusal {
    #[error("the token is refused: {0}")]
    InvalidToken(String),
    #[error("the token has expired")]
    Expired,
    /// The provider may have added the key since the last fetch, and the next fetch is not due yet.
    #[error("no known key of the provider has made the token's signature")]
    UnknownKey,
    /// The reason is for the operator. The caller does not learn it.
    #[error("{0}")]
    Denied(String),
    #[error("the identity provider is unavailable: {0}")]
    Unavailable(String),
}

impl From<SignInRefusal> for S3Error {
    fn from(refusal: SignInRefusal) -> S3Error {
        match refusal {
            SignInRefusal::InvalidToken(why) => error::custom("InvalidIdentityToken", 400, format!("The token is refused: {why}.")),
            SignInRefusal::Expired => error::custom("ExpiredTokenException", 400, "The token has expired.".into()),
            // SDKs retry this code.
            SignInRefusal::UnknownKey => {
                let why = "No known key of the provider has made the token's signature. If the key is new, try again in ten seconds.";
                error::custom("IDPCommunicationError", 400, why.into())
            }
            SignInRefusal::Denied(_) => s3_error!(AccessDenied, "The token cannot assume this role. The gateway's log says why."),
            SignInRefusal::Unavailable(_) => {
                error::custom("IDPCommunicationError", 400, "The provider's keys are unavailable. `holdfast status` says why.".into())
            }
        }
    }
}

/// It holds a token, so it has no `Debug`.
pub struct AssumeRoleWithWebIdentity {
    role: String,
    token: String,
    parameters: Parameters,
}

impl AssumeRoleWithWebIdentity {
    pub fn is_asked(form: &[u8]) -> bool {
        super::has_action(form, ACTION)
    }

    pub fn parse(form: &[u8]) -> S3Result<Self> {
        let parameters = Parameters::parse(form, &PARAMETERS)?;
        let required = |wanted: &str| {
            let value = form_urlencoded::parse(form).find(|(name, _)| name == wanted).map(|(_, value)| value.trim().to_string());
            value.ok_or_else(|| invalid(format!("The parameter {wanted} is missing.")))
        };
        let arn = required("RoleArn")?;
        // As in a policy's principal, the account's number is ignored.
        let role = arn.strip_prefix("arn:aws:iam::").and_then(|rest| rest.split_once(':')?.1.strip_prefix("role/"));
        let role = role.ok_or_else(|| invalid("RoleArn has the form arn:aws:iam:::role/NAME.".into()))?;
        Ok(Self { role: role.into(), token: required("WebIdentityToken")?, parameters })
    }

    /// The new key's holder, and the XML of the reply.
    pub async fn run(self, keys: &Keys) -> S3Result<(Caller, String)> {
        let roles = keys.roles.as_ref().ok_or_else(|| s3_error!(AccessDenied, "This gateway has no roles; start it with --oidc-file."))?;
        let loan = roles.assume(&self.role, &self.token).await?;
        let (parent, claims) = keys.borrow_key(&loan, self.parameters).await?;
        let expiry = OffsetDateTime::from_unix_timestamp(claims.expires_s).map_err(S3Error::internal_error)?;
        let credentials = [
            element("AccessKeyId", &claims.id),
            element("SecretAccessKey", &claims.secret),
            element("SessionToken", &keys.session_token(&claims).await?),
            element("Expiration", &expiry.format(&Rfc3339).map_err(S3Error::internal_error)?),
        ];
        let user = [element("Arn", &assumed_role_arn(&self.role, &claims.id)), element("AssumedRoleId", &claims.id)];
        let token =
            [element("SubjectFromWebIdentityToken", &loan.subject), element("Audience", &loan.audience), element("Provider", &loan.issuer)];
        let result = format!(
            "<Credentials>{}</Credentials><AssumedRoleUser>{}</AssumedRoleUser>{}",
            credentials.concat(),
            user.concat(),
            token.concat()
        );
        Ok((parent.temporary(claims.secret, None, claims.signed_in), reply(ACTION, &result)))
    }
}

impl Keys {
    /// A temporary key for the longest session of a role, in the form that the console keeps.
    pub async fn console_key(&self, loan: &Loan) -> Result<Value, String> {
        let issued = async {
            let (_, claims) = self.borrow_key(loan, Parameters { seconds: loan.seconds_max, policy: None }).await?;
            let token = self.session_token(&claims).await?;
            Ok::<_, S3Error>(json!({ "id": claims.id, "secret": claims.secret, "token": token, "expires_s": claims.expires_s }))
        };
        issued.await.map_err(|error| error.message().unwrap_or_default().to_string())
    }

    async fn borrow_key(&self, loan: &Loan, parameters: Parameters) -> S3Result<(Caller, Claims)> {
        let denied = |why: &str| {
            // The id is left out, because an operator may have written the secret in its place.
            tracing::warn!("sign-in: the role {} is refused, because {why}", loan.signed_in.role);
            S3Error::from(SignInRefusal::Denied(why.into()))
        };
        let parent = match self.find(&loan.key).await {
            Ok(parent) if parent.is_root() => return Err(denied("it names the root key")),
            Err(error) if *error.code() == S3ErrorCode::InvalidAccessKeyId => {
                return Err(denied("no key has the id that it names, or that key is expired or disabled"));
            }
            found => found?,
        };
        parameters.check_policy(&parent)?;
        if let Err(why) = loan.signed_in.variable()
            && parent.names_oidc_user()
        {
            let role = &loan.signed_in.role;
            tracing::info!("sign-in: ${{oidc:user}} allows {:?} nothing in the role {role}, because {why}", loan.subject);
        }

        self.note_use(&parent);
        let (id, secret) = token::generate_pair();
        let claims = Claims {
            id,
            secret,
            parent: loan.key.clone(),
            parent_fingerprint: parent.fingerprint(),
            expires_s: parent.end_of_session(parameters.seconds.min(loan.seconds_max)),
            signed_in: Some(loan.signed_in.clone()),
            policy: parameters.policy,
        };
        Ok((parent, claims))
    }
}
