//! The text that a user copies to a new node, a mount or an administrator's machine. `docs/dev/formats/network.md` gives its layout.
//!
//! The holder can edit every field. A server therefore takes the kind and expiry from its own record of the token's id.

use crate::pki;
use base64::Engine;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use holdfast_objstore_base::checksum::crc32c_parts;
use holdfast_objstore_proto::cluster::TokenId;
use sha2::{Digest, Sha256};
use std::fmt;
use subtle::ConstantTimeEq;

const VERSION: u8 = 1;
/// A token has about 700 characters. The rest allows for UTF-16 and white space.
const TEXT_BYTES_MAX: usize = 64 << 10;
/// Every token is longer, even without its certificate.
const NAME_BYTES_MAX: usize = 80;

/// Why a text is not a token. No message quotes the text.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    #[error("the token is empty; create one with `holdfast token create`")]
    Empty,
    #[error("this is not a Holdfast token; create one with `holdfast token create`")]
    NotAToken,
    #[error("the token is incomplete or damaged; copy it again")]
    Damaged,
    #[error("there are several tokens; keep one, and put # before the others")]
    Several,
    #[error("the token has format version {0}, which this version of Holdfast cannot read")]
    Version(u8),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Node,
    Client,
    Admin,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Client => "client",
            Self::Admin => "admin",
        }
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Node => "holdfast-node-",
            Self::Client => "holdfast-client-",
            Self::Admin => "holdfast-admin-",
        }
    }
}

#[derive(Clone)]
pub struct Secret(pub [u8; 32]);

impl Secret {
    pub fn generate() -> Result<Self, pki::Error> {
        let mut bytes = [0; 32];
        let random = crate::tls::config::provider().secure_random;
        random.fill(&mut bytes).map_err(|_| pki::invalid("random source", "getrandom failed"))?;
        Ok(Self(bytes))
    }

    /// The value that the cluster stores. A secret of 256 random bits needs no salt or slow hash.
    pub fn hash(&self) -> [u8; 32] {
        Sha256::digest(self.0).into()
    }

    /// Compares in constant time.
    pub fn matches(&self, hash: &[u8; 32]) -> bool {
        self.hash().ct_eq(hash).into()
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret(..)")
    }
}

#[derive(Debug, Clone)]
pub struct Token {
    pub kind: Kind,
    pub cluster: u128,
    /// The CA certificate in DER. The holder verifies the server with it before sending the secret.
    pub ca: Vec<u8>,
    pub id: TokenId,
    pub secret: Secret,
}

impl Token {
    /// One line of text, which contains the secret.
    pub fn encode(&self) -> String {
        let mut bytes = [&[VERSION][..], &self.cluster.to_le_bytes(), &self.id.0.to_le_bytes(), &self.secret.0, &self.ca].concat();
        bytes.extend(checksum(self.kind, &bytes));
        format!("{}{}", self.kind.prefix(), URL_SAFE_NO_PAD.encode(bytes))
    }

    /// The name in every node's certificate.
    pub fn server_name(&self) -> String {
        pki::server_name(self.cluster)
    }

    /// The CA certificate for TLS libraries.
    pub fn ca_pem(&self) -> String {
        let lines: String = self.ca.chunks(48).map(|line| STANDARD.encode(line) + "\n").collect();
        format!("-----BEGIN CERTIFICATE-----\n{lines}-----END CERTIFICATE-----\n")
    }

    /// Accepts UTF-8 and UTF-16. Ignores a byte order mark, enclosing quotes, white space, `#` comments and other text around the token.
    pub fn parse(text: impl AsRef<[u8]>) -> Result<Self, Error> {
        let text = normalize(text.as_ref())?;
        let lines = Vec::from_iter(text.split(['\n', '\r']).filter_map(|line| line.split('#').next()).map(str::trim));
        let error = match Self::decode(&lines.concat().replace(char::is_whitespace, "")) {
            Ok(token) => return Ok(token),
            Err(error) => error,
        };

        let mut candidates: Vec<(&str, &[&str])> = Vec::new();
        for (index, line) in lines.iter().enumerate() {
            let words = line.split(|c| !is_token_character(c)).filter(|word| split_kind(word).is_some());
            candidates.extend(words.map(|word| (word, &lines[index + 1..])));
        }

        match candidates[..] {
            [] => Err(error),
            // An editor or a mail program may have wrapped the line.
            [(word, following)] => Self::decode(word).or_else(|_| {
                let rest: String = following.iter().copied().take_while(|line| line.chars().all(is_token_character)).collect();
                Self::decode(&format!("{word}{rest}"))
            }),
            // A short word with a token's prefix is a name, such as that of the token or its file.
            _ => match Vec::from_iter(candidates.iter().filter(|(word, _)| word.len() > NAME_BYTES_MAX))[..] {
                [(word, _)] => Self::decode(word),
                _ => Err(Error::Several),
            },
        }
    }

    fn decode(text: &str) -> Result<Self, Error> {
        let text = text.trim_matches(['"', '\'']);
        let (kind, encoded) = split_kind(text).ok_or(if text.is_empty() { Error::Empty } else { Error::NotAToken })?;
        let bytes = URL_SAFE_NO_PAD.decode(encoded).map_err(|_| Error::Damaged)?;
        let (fields, _) = bytes.split_last_chunk::<4>().filter(|(fields, sum)| checksum(kind, fields) == **sum).ok_or(Error::Damaged)?;
        let (&version, rest) = fields.split_first().ok_or(Error::Damaged)?;
        if version != VERSION {
            return Err(Error::Version(version));
        }
        let (cluster, rest) = rest.split_first_chunk().ok_or(Error::Damaged)?;
        let (id, rest) = rest.split_first_chunk().ok_or(Error::Damaged)?;
        let (secret, ca) = rest.split_first_chunk().ok_or(Error::Damaged)?;
        Ok(Self {
            kind,
            cluster: u128::from_le_bytes(*cluster),
            ca: ca.to_vec(),
            id: TokenId(u64::from_le_bytes(*id)),
            secret: Secret(*secret),
        })
    }
}

fn checksum(kind: Kind, fields: &[u8]) -> [u8; 4] {
    crc32c_parts(&[kind.prefix().as_bytes(), fields]).to_le_bytes()
}

fn normalize(bytes: &[u8]) -> Result<String, Error> {
    if bytes.len() > TEXT_BYTES_MAX {
        return Err(Error::NotAToken);
    }
    let utf16 = |unit: fn([u8; 2]) -> u16| String::from_utf16_lossy(&bytes.as_chunks().0.iter().copied().map(unit).collect::<Vec<_>>());
    let mut text = match bytes {
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        _ => String::from_utf8_lossy(bytes).into_owned(),
    };
    text.retain(|c| c != '\u{feff}');
    Ok(text)
}

fn is_token_character(c: char) -> bool {
    c.is_ascii_alphanumeric() || c == '-' || c == '_'
}

fn split_kind(text: &str) -> Option<(Kind, &str)> {
    [Kind::Node, Kind::Client, Kind::Admin].into_iter().find_map(|kind| Some((kind, text.strip_prefix(kind.prefix())?)))
}
