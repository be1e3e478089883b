//! The file of `--oidc-file`: providers, and roles that say which of their users may borrow which key.

use super::claims::{Claims, shown};
use super::fetch::checked_url;
use crate::settings::duration::duration;
use crate::settings::pem::read_text;
use holdfast_objstore_base::dump::hex;
use holdfast_objstore_s3::SignedIn;
use serde::Deserialize;
use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use toml::Spanned;

const SESSION_SECONDS_DEFAULT: u64 = 3600;
const SESSION_SECONDS_MAX: u64 = 12 * 3600;
/// As for a role on AWS.
const NAME_BYTES_MAX: usize = 64;
const SCOPES_DEFAULT: [&str; 3] = ["openid", "profile", "email"];

#[derive(Debug, Default)]
pub struct Rules {
    pub providers: BTreeMap<String, ProviderSettings>,
    pub roles: BTreeMap<String, Role>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct ProviderSettings {
    pub issuer: String,
    /// Also the client id.
    pub audience: String,
    /// The further clients whose tokens are accepted. Without the setting, only `azp` is enforced.
    pub clients: Option<Vec<String>>,
    /// Without a final slash.
    pub console_url: Option<String>,
    pub client_secret_file: Option<PathBuf>,
    pub scopes: Vec<String>,
    pub user_claim: String,
    pub ca_file: Option<PathBuf>,
    pub keys: KeySource,
}

#[derive(Debug, Clone, PartialEq)]
pub enum KeySource {
    Discovery,
    File(PathBuf),
    Url { url: String, bearer_file: Option<PathBuf> },
}

#[derive(Debug)]
pub struct Role {
    pub provider: String,
    /// From a claim to the value that it must have. There is at least one.
    pub wanted: BTreeMap<String, String>,
    pub key: Option<String>,
    pub admin: Option<Admin>,
    pub seconds_max: i64,
    /// A session lasts only while its role has the same hash.
    pub hash: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Admin {
    ReadOnly,
    Full,
}

/// A mistake in the file. The exit status is 2.
#[derive(Debug)]
pub struct InvalidRules(String);

impl std::error::Error for InvalidRules {}

impl std::fmt::Display for InvalidRules {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

type Text = Spanned<String>;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WrittenFile {
    #[serde(default)]
    provider: BTreeMap<Text, WrittenProvider>,
    #[serde(default)]
    role: BTreeMap<Text, WrittenRole>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct WrittenProvider {
    issuer: Text,
    audience: Text,
    clients: Option<Vec<Text>>,
    console_url: Option<Text>,
    client_secret_file: Option<Text>,
    scopes: Option<Vec<Text>>,
    user_claim: Option<Text>,
    ca_file: Option<Text>,
    jwks_file: Option<Text>,
    jwks_url: Option<Text>,
    bearer_file: Option<Text>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct WrittenRole {
    provider: Text,
    #[serde(rename = "match")]
    wanted: BTreeMap<String, Spanned<toml::Value>>,
    key: Option<Text>,
    admin: Option<Admin>,
    max_session: Option<Text>,
}

/// A place in the text, and what is wrong there.
struct Mistake(Range<usize>, String);

fn require<T>(holds: bool, at: &Spanned<T>, why: &str) -> Result<(), Mistake> {
    if holds { Ok(()) } else { Err(Mistake(at.span(), why.into())) }
}

/// A value is compared exactly, so invisible characters would fail without a sign.
fn plain(text: &Text) -> Result<String, Mistake> {
    let value = text.get_ref();
    require(!value.is_empty(), text, "the value is empty")?;
    require(value == value.trim(), text, "remove the spaces around the value")?;
    let is_unreadable = |c: char| c.is_control() || c == char::REPLACEMENT_CHARACTER;
    require(!value.contains(is_unreadable), text, "the value has an unreadable character; save the file as UTF-8")?;
    Ok(value.clone())
}

fn url(text: &Text) -> Result<String, Mistake> {
    let value = plain(text)?;
    checked_url(&value).map_err(|why| Mistake(text.span(), why.into()))?;
    Ok(value)
}

fn name(text: &Text) -> Result<String, Mistake> {
    let name = text.get_ref();
    let is_valid = (1..=NAME_BYTES_MAX).contains(&name.len()) && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
    require(is_valid, text, "a name has up to 64 letters, digits, dots, hyphens and underscores")?;
    Ok(name.clone())
}

impl Rules {
    pub fn read(file: &Path) -> anyhow::Result<Rules> {
        Ok(Self::parse(&read_text("--oidc-file", file)?, &std::path::absolute(file)?)?)
    }

    /// Paths are relative to `file`.
    pub fn parse(text: &str, file: &Path) -> Result<Rules, InvalidRules> {
        let text = text.replace("\r\n", "\n").replace('\r', "\n");
        // The parser's own report quotes the line, which is a secret if this is the wrong file.
        let written =
            toml::from_str::<WrittenFile>(&text).map_err(|error| Mistake(error.span().unwrap_or_default(), error.message().into()));
        written.and_then(|written| Self::check(written, file.parent().unwrap_or(file))).map_err(|Mistake(place, why)| {
            let line = 1 + text.bytes().take(place.start).filter(|byte| *byte == b'\n').count();
            let is_typeset = text.lines().nth(line - 1).is_some_and(|line| line.contains(['\u{A0}', '“', '”']));
            let why = if is_typeset { "replace non-breaking spaces and curly quotes with plain ones" } else { why.as_str() };
            InvalidRules(format!("{}: line {line}: {why}", file.display()))
        })
    }

    fn check(written: WrittenFile, base: &Path) -> Result<Rules, Mistake> {
        let mut rules = Rules::default();
        for (title, provider) in &written.provider {
            let is_second_console = provider.console_url.is_some() && rules.providers.values().any(|other| other.console_url.is_some());
            require(!is_second_console, title, "only one provider may have console-url")?;
            rules.providers.insert(name(title)?, provider.check(base)?);
        }
        for (title, role) in &written.role {
            let checked = role.check(title, &rules.providers)?;
            if let Some(key) = &role.key {
                let is_shared = rules.roles.values().any(|other| other.key == checked.key && other.provider != checked.provider);
                require(!is_shared, key, "a role of another provider has this key, and their users could have the same name")?;
            }
            rules.roles.insert(name(title)?, checked);
        }
        Ok(rules)
    }

    /// Every role has a provider.
    pub fn is_empty(&self) -> bool {
        self.providers.is_empty()
    }

    /// The claims that decide about the users of a provider.
    pub fn claims_read(&self, provider: &str) -> Vec<String> {
        let roles = self.roles.values().filter(|role| role.provider == provider);
        roles.flat_map(|role| role.wanted.keys()).chain([&self.providers[provider].user_claim]).cloned().collect()
    }

    /// Equal for two files whose gateways accept each other's sessions.
    pub fn digest(&self) -> String {
        hex(&Sha256::digest(String::from_iter(self.roles.values().map(|role| role.hash.as_str()))))
    }
}

impl ProviderSettings {
    /// Whether the signing keys that were fetched with one hold for the other.
    pub(super) fn has_same_keys(&self, other: &Self) -> bool {
        self.issuer == other.issuer && self.keys == other.keys && self.ca_file == other.ca_file
    }
}

impl WrittenProvider {
    fn check(&self, base: &Path) -> Result<ProviderSettings, Mistake> {
        let path = |text: &Text| -> Result<PathBuf, Mistake> {
            require(!text.get_ref().starts_with(['~', '$']), text, "no shell expands this path; write it in full")?;
            Ok(base.join(plain(text)?))
        };

        let bearer_file = self.bearer_file.as_ref().map(path).transpose()?;
        self.bearer_file.iter().try_for_each(|text| require(self.jwks_url.is_some(), text, "bearer-file needs jwks-url"))?;
        let keys = match (&self.jwks_file, &self.jwks_url) {
            (None, None) => KeySource::Discovery,
            (Some(file), None) => KeySource::File(path(file)?),
            (None, Some(text)) => KeySource::Url { url: url(text)?, bearer_file },
            (Some(_), Some(text)) => return Err(Mistake(text.span(), "write either jwks-file or jwks-url".into())),
        };

        let mut scopes: Vec<String> = match &self.scopes {
            Some(scopes) => scopes.iter().map(plain).collect::<Result<_, _>>()?,
            None => SCOPES_DEFAULT.map(String::from).to_vec(),
        };
        if !scopes.iter().any(|scope| scope == "openid") {
            scopes.insert(0, "openid".into());
        }

        // People copy the address from the browser.
        let console_url = self.console_url.as_ref().map(url).transpose()?;
        let console_url = console_url.map(|url| url.trim_end_matches('/').trim_end_matches("/_console").to_string());

        Ok(ProviderSettings {
            // A provider without discovery, such as Kubernetes, may have an issuer that is no URL.
            issuer: if keys == KeySource::Discovery || console_url.is_some() { url(&self.issuer)? } else { plain(&self.issuer)? },
            audience: plain(&self.audience)?,
            clients: self.clients.as_ref().map(|clients| clients.iter().map(plain).collect::<Result<Vec<_>, _>>()).transpose()?,
            console_url,
            client_secret_file: self.client_secret_file.as_ref().map(path).transpose()?,
            scopes,
            user_claim: self.user_claim.as_ref().map_or(Ok("sub".into()), plain)?,
            ca_file: self.ca_file.as_ref().map(path).transpose()?,
            keys,
        })
    }
}

impl WrittenRole {
    fn check(&self, title: &Text, providers: &BTreeMap<String, ProviderSettings>) -> Result<Role, Mistake> {
        let provider = plain(&self.provider)?;
        let settings =
            providers.get(&provider).ok_or_else(|| Mistake(self.provider.span(), format!("there is no [provider.{provider}]")))?;
        require(!self.wanted.is_empty(), title, "match is empty, so everybody with an account at the provider would get the role")?;
        require(self.key.is_some() || self.admin.is_some(), title, "a role needs key, admin or both")?;

        let mut wanted = BTreeMap::new();
        for (claim, value) in &self.wanted {
            let text = match value.get_ref() {
                toml::Value::String(text) => plain(&Spanned::new(value.span(), text.clone()))?,
                toml::Value::Integer(number) => number.to_string(),
                toml::Value::Boolean(flag) => flag.to_string(),
                _ => {
                    let why = "a claim takes one value; write a role for each alternative, and a nested claim as \"/outer/inner\"";
                    return Err(Mistake(value.span(), why.into()));
                }
            };
            wanted.insert(claim.clone(), text);
        }

        let mut seconds = SESSION_SECONDS_DEFAULT;
        if let Some(text) = &self.max_session {
            seconds = duration(text.get_ref()).map_or(0, |lasts| lasts.as_secs());
            require((1..=SESSION_SECONDS_MAX).contains(&seconds), text, "write a duration such as 30m or 8h, of at most 12h")?;
        }

        let key = self.key.as_ref().map(plain).transpose()?;
        let is_full_admin = self.admin.map(|admin| admin == Admin::Full);
        let definition =
            json!([title.get_ref(), settings.issuer, settings.audience, settings.user_claim, wanted, key, is_full_admin, seconds]);
        let hash = hex(&Sha256::digest(definition.to_string())[..16]);
        Ok(Role { provider, wanted, key, admin: self.admin, seconds_max: seconds as i64, hash })
    }
}

impl Role {
    /// The user who gets the role called `name`, or why not. The claims must come from the role's provider.
    pub fn admit(&self, name: &str, provider: &ProviderSettings, claims: &Claims) -> Result<SignedIn, String> {
        self.admits(claims)?;
        let user = claims.user(&provider.user_claim)?;
        let subject = claims.text("sub").filter(|_| user.is_empty()).unwrap_or_default().into();
        Ok(SignedIn { user, subject, role: name.into(), role_hash: self.hash.clone() })
    }

    /// The error names the first entry of `match` that fails.
    pub(super) fn admits(&self, claims: &Claims) -> Result<(), String> {
        for (claim, wanted) in &self.wanted {
            let is_wanted = |value: &Value| {
                let Some(text) = super::claims::text_of(value) else { return false };
                wanted.strip_suffix('*').map_or(text == *wanted, |start| text.starts_with(start))
            };
            match claims.trusted(claim)? {
                None => return Err(format!("the token has no claim {claim:?}")),
                Some(Value::Array(values)) if values.iter().any(is_wanted) => {}
                Some(value) if is_wanted(value) => {}
                Some(value) => return Err(format!("the claim {claim:?} does not match {wanted:?}; it is {}", shown(value))),
            }
        }
        Ok(())
    }
}
