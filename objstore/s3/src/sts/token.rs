//! The session token of a temporary key. It carries all that a gateway needs, so the cluster stores nothing.
//!
//! A token is URL-safe base64 of these lines, sealed with the cluster's key:
//!
//! ```text
//! holdfast-session-1
//! the key's id
//! the key's secret
//! the parent's id
//! the parent's fingerprint
//! the expiry, in seconds since 1970
//! the session policy, or nothing
//! ```
//!
//! After a sign-in, the first line is `holdfast-session-2`, and the user, the role and the role's hash precede the policy.
//! For a user without a name, the user's line has a slash, a tab and the subject, or is empty.
//! No other sealed value begins with either first line, so none can pass for a token.

use super::web_identity::SignedIn;
use crate::auth::KeyStore;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_base::real::random_bytes;

const FIRST_LINE: &str = "holdfast-session-1";
const FIRST_LINE_WITH_USER: &str = "holdfast-session-2";
/// No name has a tab.
const SUBJECT_MARK: &str = "/\t";
/// Generated permanent ids have no zero, and imported ones may not begin like this.
const ID_PREFIX: &str = "HFTMP0";

pub fn is_temporary_id(id: &str) -> bool {
    id.starts_with(ID_PREFIX)
}

/// An id of 20 characters and a secret of 40, as on AWS.
pub fn generate_pair() -> (String, String) {
    let mut random = [0; 27];
    random_bytes(&mut random);
    (format!("{ID_PREFIX}{}", hex(&random[..7]).to_uppercase()), hex(&random[7..]))
}

/// It holds a secret, so it has no `Debug`.
#[derive(PartialEq)]
pub struct Claims {
    pub id: String,
    pub secret: String,
    pub parent: String,
    pub parent_fingerprint: String,
    pub expires_s: i64,
    pub signed_in: Option<SignedIn>,
    pub policy: Option<String>,
}

impl Claims {
    pub async fn seal(&self, store: &dyn KeyStore) -> Result<String, String> {
        Ok(URL_SAFE_NO_PAD.encode(store.seal(self.encode().as_bytes()).await?))
    }

    pub fn open(store: &dyn KeyStore, token: &str) -> Option<Self> {
        Self::decode(&store.open(&URL_SAFE_NO_PAD.decode(token).ok()?)?)
    }

    pub fn encode(&self) -> String {
        let Self { id, secret, parent, parent_fingerprint, expires_s, signed_in, policy } = self;
        let key = format!("{id}\n{secret}\n{parent}\n{parent_fingerprint}\n{expires_s}");
        let policy = policy.as_deref().unwrap_or("");
        match signed_in {
            None => format!("{FIRST_LINE}\n{key}\n{policy}"),
            Some(SignedIn { user, subject, role, role_hash }) => {
                let user = if subject.is_empty() { user.clone() } else { format!("{SUBJECT_MARK}{subject}") };
                format!("{FIRST_LINE_WITH_USER}\n{key}\n{user}\n{role}\n{role_hash}\n{policy}")
            }
        }
    }

    pub fn decode(bytes: &[u8]) -> Option<Self> {
        let [first, id, secret, parent, parent_fingerprint, expires_s, rest] = split_lines(str::from_utf8(bytes).ok()?)?;
        let (signed_in, policy) = match first.as_str() {
            FIRST_LINE => (None, rest),
            FIRST_LINE_WITH_USER => {
                let [user, role, role_hash, policy] = split_lines(&rest)?;
                let (user, subject) = user.strip_prefix(SUBJECT_MARK).map_or((user.as_str(), ""), |subject| ("", subject));
                (Some(SignedIn { user: user.into(), subject: subject.into(), role, role_hash }), policy)
            }
            _ => return None,
        };
        let policy = Some(policy).filter(|text| !text.is_empty());
        Some(Self { id, secret, parent, parent_fingerprint, expires_s: expires_s.parse().ok()?, signed_in, policy })
    }
}

/// The last item has the rest of the text.
fn split_lines<const N: usize>(text: &str) -> Option<[String; N]> {
    Vec::from_iter(text.splitn(N, '\n').map(String::from)).try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_subject_keeps_the_released_layout_and_names_no_prefix_there() {
        let signed_in = SignedIn { user: String::new(), subject: "alice".into(), role: "staff".into(), role_hash: "0a".into() };
        let [id, secret, parent, parent_fingerprint] = ["I", "S", "P", "F"].map(String::from);
        let claims = Claims { id, secret, parent, parent_fingerprint, expires_s: 5, signed_in: Some(signed_in), policy: None };

        let text = claims.encode();
        assert_eq!(text, "holdfast-session-2\nI\nS\nP\nF\n5\n/\talice\nstaff\n0a\n");
        assert!(Claims::decode(text.as_bytes()) == Some(claims));
    }
}
