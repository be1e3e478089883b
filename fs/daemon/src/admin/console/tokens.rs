//! The credential that a tab keeps in place of an admin token, because a browser may write the tab's storage to its disk.
//!
//! It is the token and an expiry, sealed with the cluster's key. Only the console accepts it, and each call still checks the token.

use super::SESSION;
use crate::admin::control::Cluster;
use crate::node::status::clocks::now_ms;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_objstore_s3::KeyStore;

pub(super) const PREFIX: &str = "holdfast-tab-";
const FIRST_LINE: &str = "holdfast-tab-1";

/// A credential is never renewed.
pub(super) async fn seal(control: &Cluster, token: &str) -> Option<String> {
    if token.starts_with(PREFIX) {
        return None;
    }
    let expires_ms = now_ms() + SESSION.as_millis() as i64;
    let sealed = control.keyring.seal(format!("{FIRST_LINE}\n{expires_ms}\n{token}").as_bytes()).await.ok()?;
    Some(format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(sealed)))
}

/// The token, or `None` if the credential is forged or has ended.
pub(super) fn open(control: &Cluster, credential: &str) -> Option<String> {
    let sealed = URL_SAFE_NO_PAD.decode(credential.strip_prefix(PREFIX)?).ok()?;
    parse(&control.keyring.open(&sealed)?, now_ms())
}

/// The same key seals other things, which the first line tells apart.
pub fn parse(plaintext: &[u8], now_ms: i64) -> Option<String> {
    let lines = std::str::from_utf8(plaintext).ok()?;
    let [FIRST_LINE, expires_ms, token] = Vec::from_iter(lines.split('\n'))[..] else { return None };
    (now_ms < expires_ms.parse::<i64>().ok()?).then(|| token.into())
}
