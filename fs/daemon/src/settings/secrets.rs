//! The root key and tokens that the environment supplies, for a first startup without a terminal.
//!
//! Each variable has a twin with the suffix `_FILE` that names a file. No error quotes a value, because it may be the secret itself.

use anyhow::{Context, anyhow, bail, ensure};
use holdfast_objstore_host::credentials::{self, Credentials};
use std::ffi::OsString;
use std::io::Read;

const ACCESS_KEY: &str = "HOLDFAST_ROOT_ACCESS_KEY";
const SECRET_KEY: &str = "HOLDFAST_ROOT_SECRET_KEY";
pub(crate) const TOKEN: &str = "HOLDFAST_TOKEN";
const BYTES_MAX: u64 = 128 << 10;

/// An empty variable counts as unset, because Compose passes on unset variables that way.
fn variable(name: &str) -> Option<OsString> {
    std::env::var_os(name).filter(|value| !value.is_empty())
}

pub fn has_token() -> bool {
    variable(TOKEN).or_else(|| variable(&format!("{TOKEN}_FILE"))).is_some()
}

/// The variable that supplies `name`.
pub(crate) fn source(name: &str) -> String {
    if variable(name).is_some() { name.into() } else { format!("{name}_FILE") }
}

pub(crate) fn read(name: &str) -> anyhow::Result<Option<String>> {
    let bytes = match (variable(name), variable(&format!("{name}_FILE"))) {
        (None, None) => return Ok(None),
        (Some(_), Some(_)) => bail!("both {name} and {name}_FILE are set; keep one"),
        (Some(value), None) => value.into_encoded_bytes(),
        (None, Some(path)) => {
            let mut bytes = Vec::new();
            let read = std::fs::File::open(path).and_then(|file| file.take(BYTES_MAX).read_to_end(&mut bytes));
            ensure!(
                (read.with_context(|| format!("cannot read the file that {name}_FILE names"))? as u64) < BYTES_MAX,
                "{name}_FILE names a file that is too large"
            );
            bytes
        }
    };
    Ok(Some(credentials::decode(&bytes).trim_matches(|c: char| c.is_whitespace() || c == '\u{FEFF}').into()))
}

pub(crate) fn root_key() -> anyhow::Result<Option<Credentials>> {
    let (access_key, secret_key) = match (read(ACCESS_KEY)?, read(SECRET_KEY)?) {
        (None, None) => return Ok(None),
        (Some(access_key), Some(secret_key)) => (access_key, secret_key),
        _ => bail!("set both {ACCESS_KEY} and {SECRET_KEY}, or neither"),
    };
    credentials::check_key(&access_key, credentials::ACCESS_KEY_BYTES_MIN).map_err(|e| anyhow!("{ACCESS_KEY}: {e}"))?;
    credentials::check_key(&secret_key, credentials::SECRET_KEY_BYTES_MIN).map_err(|e| anyhow!("{SECRET_KEY}: {e}"))?;
    // A signature's header separates its fields with the other characters.
    let is_plain = access_key.len() <= 128 && access_key.chars().all(|c| c.is_ascii_alphanumeric() || "-_.@".contains(c));
    ensure!(is_plain, "{ACCESS_KEY}: use at most 128 letters, digits, dots, hyphens, underscores and @");
    ensure!(secret_key.len() <= 1024, "{SECRET_KEY}: the key is too long (at most 1024 characters)");
    Ok(Some(Credentials { access_key, secret_key }))
}

/// An operator who changed the variables may believe that the old key is revoked.
pub(crate) fn warn_if_ignored(current: &Credentials) {
    match root_key() {
        Ok(preset) if preset.as_ref().is_none_or(|preset| preset == current) => {}
        Ok(_) => tracing::warn!(
            "{ACCESS_KEY} and {SECRET_KEY} apply only to a new cluster and are ignored; to change the root key, run `holdfast key set --root --new-secret`"
        ),
        Err(e) => tracing::warn!("the root key in the environment is ignored: {e:#}"),
    }
}
