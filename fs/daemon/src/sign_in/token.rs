//! Verifies a JSON web token against a provider's published keys. No address or key inside a token is used.

use super::claims::{Claims, shown};
use super::rules::ProviderSettings;
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use holdfast_objstore_s3::SignInRefusal;
use jsonwebtoken::Algorithm::{ES256, ES384, EdDSA, HS256, PS256, PS384, PS512, RS256, RS384, RS512};
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header, Validation, crypto};
use serde_json::{Map, Value};

const TOKEN_BYTES_MAX: usize = 16 << 10;
const SKEW_SECONDS: u64 = 60;
/// A token without a `kid` is tried against every key.
const KEYS_MAX: usize = 64;
/// 2,048 bits in base64.
const MODULUS_LENGTH_MIN: usize = 342;
/// 32 bytes in base64. The library panics on a shorter key.
const ED25519_LENGTH: usize = 43;
pub(super) const ALGORITHMS: &str = "RS256, RS384, RS512, PS256, PS384, PS512, ES256, ES384, EdDSA or Ed25519";
/// The name that RFC 9864 gives EdDSA on this curve. The library does not know it.
const ED25519: &str = "Ed25519";
/// Where a token without `azp` names its client: at Okta, in version 1 of Entra ID, and by RFC 9068.
const CLIENT_CLAIMS: [&str; 3] = ["cid", "appid", "client_id"];

pub struct SigningKey {
    id: Option<String>,
    algorithms: Vec<Algorithm>,
    key: DecodingKey,
}

/// The usable keys of a JSON web key set. Providers also publish keys for encryption, and of other types.
pub fn signing_keys(set: &Value) -> Vec<SigningKey> {
    set["keys"].as_array().into_iter().flatten().filter_map(signing_key).take(KEYS_MAX).collect()
}

fn signing_key(jwk: &Value) -> Option<SigningKey> {
    let text = |name: &str| jwk[name].as_str();
    // Some providers pad their base64.
    let number = |name: &str| text(name).map(|value| value.trim_end_matches('='));
    if text("use").is_some_and(|purpose| purpose != "sig") {
        return None;
    }

    let (mut algorithms, key) = match (text("kty")?, text("crv")) {
        ("RSA", _) => {
            let modulus = number("n").filter(|n| n.len() >= MODULUS_LENGTH_MIN)?;
            (vec![RS256, RS384, RS512, PS256, PS384, PS512], DecodingKey::from_rsa_components(modulus, number("e")?))
        }
        ("EC", Some("P-256")) => (vec![ES256], DecodingKey::from_ec_components(number("x")?, number("y")?)),
        ("EC", Some("P-384")) => (vec![ES384], DecodingKey::from_ec_components(number("x")?, number("y")?)),
        ("OKP", Some("Ed25519")) => (vec![EdDSA], DecodingKey::from_ed_components(number("x").filter(|x| x.len() == ED25519_LENGTH)?)),
        _ => return None,
    };
    if let Some(named) = text("alg") {
        let named = if named == ED25519 { "EdDSA" } else { named };
        algorithms = vec![named.parse::<Algorithm>().ok().filter(|named| algorithms.contains(named))?];
    }

    Some(SigningKey { id: text("kid").map(Into::into), algorithms, key: key.ok()? })
}

fn invalid(why: impl Into<String>) -> SignInRefusal {
    SignInRefusal::InvalidToken(why.into())
}

/// A token whose signature is not verified yet. It is a credential, so it has no `Debug`.
pub struct Token<'a> {
    text: &'a str,
    algorithm: Algorithm,
    key_id: Option<String>,
    /// The header, if it names its algorithm [`ED25519`].
    renamed: Option<Header>,
    required: &'static [&'static str],
}

impl<'a> Token<'a> {
    pub fn parse(text: &'a str) -> Result<Self, SignInRefusal> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(invalid(format!("it has more than {} KiB", TOKEN_BYTES_MAX >> 10)));
        }
        let renamed = ed25519_header(text);
        let header = renamed.clone().or_else(|| jsonwebtoken::decode_header(text).ok());
        let header = header.filter(|header| matches!(header.alg, RS256 | RS384 | RS512 | PS256 | PS384 | PS512 | ES256 | ES384 | EdDSA));
        let header = header.ok_or_else(|| invalid(format!("its header is malformed, or its algorithm is not {ALGORITHMS}")))?;
        Ok(Self { text, algorithm: header.alg, key_id: header.kid, renamed, required: &["iss", "aud", "sub", "exp"] })
    }

    /// A signed answer of the userinfo endpoint, which needs no expiry.
    pub(super) fn parse_userinfo(text: &'a str) -> Result<Self, SignInRefusal> {
        Ok(Self { required: &["iss", "aud", "sub"], ..Self::parse(text)? })
    }

    pub(super) fn names_one_of(&self, keys: &[SigningKey]) -> bool {
        self.key_id.is_some() && keys.iter().any(|key| key.id == self.key_id)
    }

    /// `None` if these keys may be outdated, because none of them has signed the token.
    pub fn verify(&self, keys: &[SigningKey], provider: &ProviderSettings) -> Result<Option<Claims>, SignInRefusal> {
        let mut validation = Validation::new(self.algorithm);
        // By default, the library requires only `exp`, and skips `nbf`.
        validation.set_required_spec_claims(self.required);
        validation.validate_nbf = true;
        validation.leeway = SKEW_SECONDS;
        // `check_parties` does this, and names the value.
        validation.validate_aud = false;
        let fits = |key: &&SigningKey| key.algorithms.contains(&self.algorithm) && (self.key_id.is_none() || self.key_id == key.id);
        for key in keys.iter().filter(fits) {
            match self.decode(&key.key, &validation) {
                Ok(claims) => return check_parties(Claims::new(claims), provider).map(Some),
                Err(error)
                    if matches!(error.kind(), ErrorKind::InvalidSignature | ErrorKind::InvalidEcdsaKey | ErrorKind::InvalidEddsaKey) => {}
                Err(error) => return Err(refusal(error.kind())),
            }
        }
        Ok(None)
    }

    fn decode(&self, key: &DecodingKey, validation: &Validation) -> jsonwebtoken::errors::Result<Map<String, Value>> {
        let Some(header) = &self.renamed else { return Ok(jsonwebtoken::decode(self.text, key, validation)?.claims) };

        let (message, signature) = self.text.rsplit_once('.').ok_or(ErrorKind::InvalidToken)?;
        if !crypto::verify(signature, message.as_bytes(), key, EdDSA)? {
            return Err(ErrorKind::InvalidSignature.into());
        }

        // The library checks the claims only of a token that it can verify. It gets a copy of the verified one, which never leaves here.
        const COPY_KEY: &[u8] = &[0; 32];
        let claims: Map<String, Value> = jsonwebtoken::dangerous::insecure_decode_claims(self.text)?;
        let mut header = header.clone();
        header.alg = HS256;
        let copy = jsonwebtoken::encode(&header, &claims, &EncodingKey::from_secret(COPY_KEY)?)?;

        let mut validation = validation.clone();
        validation.algorithms = vec![HS256];
        Ok(jsonwebtoken::decode(&copy, &DecodingKey::from_secret(COPY_KEY)?, &validation)?.claims)
    }
}

/// The header of a token whose algorithm is [`ED25519`], with the library's name for it.
fn ed25519_header(token: &str) -> Option<Header> {
    let [header, _, _] = Vec::from_iter(token.split('.'))[..] else { return None };
    let mut header: Map<String, Value> = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(header).ok()?).ok()?;

    *header.get_mut("alg").filter(|algorithm| **algorithm == ED25519)? = "EdDSA".into();
    serde_json::from_value(header.into()).ok()
}

fn check_parties(claims: Claims, provider: &ProviderSettings) -> Result<Claims, SignInRefusal> {
    let issuer = &claims.json()["iss"];
    if *issuer != provider.issuer {
        return Err(invalid(format!("its issuer is {}, not {:?}; a final slash counts", shown(issuer), provider.issuer)));
    }

    let audience = &claims.json()["aud"];
    let is_wanted = |value: &Value| *value == provider.audience;
    if !is_wanted(audience) && !audience.as_array().is_some_and(|values| values.iter().any(is_wanted)) {
        return Err(invalid(format!("its audience is {}, not {:?}", shown(audience), provider.audience)));
    }

    // Keycloak lists this audience in the tokens of other applications too.
    if let Some((claim, client)) = unlisted_client(&claims, provider)
        && (claim == "azp" || provider.clients.is_some())
    {
        return Err(invalid(format!("it was issued to another client ({claim} is {client}), which `clients` does not list")));
    }
    Ok(claims)
}

/// The claim that names a client other than the audience and those of `clients`, and its value.
pub(super) fn unlisted_client(claims: &Claims, provider: &ProviderSettings) -> Option<(&'static str, String)> {
    let is_listed = |client: &Value| *client == provider.audience || provider.clients.iter().flatten().any(|known| *client == *known);
    let names: &[&'static str] = if claims.json().get("azp").is_some() { &["azp"] } else { &CLIENT_CLAIMS };
    names.iter().find_map(|name| claims.json().get(*name).filter(|client| !is_listed(client)).map(|client| (*name, shown(client))))
}

fn refusal(kind: &ErrorKind) -> SignInRefusal {
    match kind {
        ErrorKind::ExpiredSignature => SignInRefusal::Expired,
        ErrorKind::ImmatureSignature => invalid("it is not valid yet (nbf)"),
        ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => {
            invalid(format!("its claim {name} is missing or malformed"))
        }
        _ => invalid("it is malformed"),
    }
}
