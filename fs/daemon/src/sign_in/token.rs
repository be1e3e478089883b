//! Verifies a JSON web token against a provider's published keys. No address or key inside a token is used.

use super::claims::Claims;
use super::rules::ProviderSettings;
use holdfast_objstore_s3::SignInRefusal;
use jsonwebtoken::errors::ErrorKind;
use jsonwebtoken::{Algorithm, DecodingKey, Validation};
use serde_json::{Map, Value};

const TOKEN_BYTES_MAX: usize = 16 << 10;
const SKEW_SECONDS: u64 = 60;
/// A token without a `kid` is tried against every key.
const KEYS_MAX: usize = 64;
/// 2,048 bits in base64.
const MODULUS_LENGTH_MIN: usize = 342;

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
    let algorithms = match (text("kty")?, text("alg")) {
        ("RSA", None) => vec![Algorithm::RS256, Algorithm::PS256],
        ("RSA", Some("RS256")) => vec![Algorithm::RS256],
        ("RSA", Some("PS256")) => vec![Algorithm::PS256],
        ("EC", None | Some("ES256")) if text("crv")? == "P-256" => vec![Algorithm::ES256],
        _ => return None,
    };
    let key = match algorithms[0] {
        Algorithm::ES256 => DecodingKey::from_ec_components(number("x")?, number("y")?),
        _ => DecodingKey::from_rsa_components(number("n").filter(|n| n.len() >= MODULUS_LENGTH_MIN)?, number("e")?),
    };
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
}

impl<'a> Token<'a> {
    pub fn parse(text: &'a str) -> Result<Self, SignInRefusal> {
        if text.len() > TOKEN_BYTES_MAX {
            return Err(invalid(format!("it has more than {} KiB", TOKEN_BYTES_MAX >> 10)));
        }
        let header = jsonwebtoken::decode_header(text).map_err(|_| invalid("its header is malformed, or names no signature algorithm"))?;
        if !matches!(header.alg, Algorithm::RS256 | Algorithm::PS256 | Algorithm::ES256) {
            return Err(invalid("its algorithm is not RS256, PS256 or ES256"));
        }
        Ok(Self { text, algorithm: header.alg, key_id: header.kid })
    }

    /// `None` if these keys may be outdated, because none of them has signed the token.
    pub fn verify(&self, keys: &[SigningKey], provider: &ProviderSettings) -> Result<Option<Claims>, SignInRefusal> {
        let mut validation = Validation::new(self.algorithm);
        // By default, the library requires only `exp`, and skips `nbf`.
        validation.set_required_spec_claims(&["iss", "aud", "sub", "exp"]);
        validation.validate_nbf = true;
        validation.leeway = SKEW_SECONDS;
        validation.set_audience(&[&provider.audience]);
        let fits = |key: &&SigningKey| key.algorithms.contains(&self.algorithm) && (self.key_id.is_none() || self.key_id == key.id);
        for key in keys.iter().filter(fits) {
            match jsonwebtoken::decode::<Map<String, Value>>(self.text, &key.key, &validation) {
                Ok(token) => return check_parties(Claims::new(token.claims), provider).map(Some),
                Err(error) if matches!(error.kind(), ErrorKind::InvalidSignature | ErrorKind::InvalidEcdsaKey) => {}
                Err(error) => return Err(refusal(error.kind())),
            }
        }
        Ok(None)
    }
}

fn check_parties(claims: Claims, provider: &ProviderSettings) -> Result<Claims, SignInRefusal> {
    if claims.text("iss") != Some(provider.issuer.as_str()) {
        return Err(invalid("its issuer is not the provider's; a final slash counts"));
    }
    // Keycloak lists this audience in the tokens of other applications too.
    let is_accepted = |client: &str| client == provider.audience || provider.clients.iter().any(|known| known == client);
    if claims.json().get("azp").is_some_and(|client| !client.as_str().is_some_and(is_accepted)) {
        return Err(invalid("it was issued to another client (azp)"));
    }
    Ok(claims)
}

fn refusal(kind: &ErrorKind) -> SignInRefusal {
    match kind {
        ErrorKind::ExpiredSignature => SignInRefusal::Expired,
        ErrorKind::ImmatureSignature => invalid("it is not valid yet (nbf)"),
        ErrorKind::InvalidAudience => invalid("it is for another audience"),
        ErrorKind::MissingRequiredClaim(name) | ErrorKind::InvalidClaimFormat(name) => {
            invalid(format!("its claim {name} is missing or malformed"))
        }
        _ => invalid("it is malformed"),
    }
}
