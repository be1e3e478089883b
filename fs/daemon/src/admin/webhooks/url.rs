//! The URL of a webhook. Its user, path and query may be secret, so no error repeats them.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::Uri;

const BYTES_MAX: usize = 2048;

pub struct Url {
    /// Without the user and the password.
    pub uri: Uri,
    /// The scheme, the host and the port.
    pub origin: String,
    /// The value of the Authorization header, if the URL names a user.
    pub authorization: Option<String>,
}

impl Url {
    pub fn parse(text: &str) -> Result<Url, &'static str> {
        let text = text.trim();
        if text.len() > BYTES_MAX {
            return Err("the URL has more than 2,048 bytes");
        }
        let (scheme, rest) = text.split_once("://").unwrap_or_default();
        let scheme = scheme.to_ascii_lowercase();
        if scheme != "https" && scheme != "http" {
            return Err("the URL must start with https:// or http://");
        }
        if !rest.bytes().all(|byte| byte.is_ascii_graphic() && byte != b'#') {
            return Err("the URL has a space, a # or a character outside ASCII; write it with percent escapes");
        }
        let (authority, path) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (user, address) = authority.rsplit_once('@').unwrap_or(("", authority));
        let origin = format!("{scheme}://{address}");
        let malformed = "the URL is malformed; write it like https://app.example.com:8443/hook";
        let uri: Uri = format!("{origin}/{}", path.strip_prefix('/').unwrap_or(path)).parse().map_err(|_| malformed)?;
        let host = uri.host().filter(|host| !host.is_empty()).ok_or(malformed)?;
        if host != address && uri.port_u16().is_none_or(|port| port == 0) {
            return Err("the URL's port must be a number from 1 to 65535");
        }
        Ok(Url { uri, origin, authorization: Some(user).filter(|user| !user.is_empty()).map(basic_authorization) })
    }
}

fn basic_authorization(user: &str) -> String {
    let mut credentials = urlencoding::decode_binary(user.as_bytes()).into_owned();
    if !user.contains(':') {
        credentials.push(b':');
    }
    format!("Basic {}", STANDARD.encode(credentials))
}
