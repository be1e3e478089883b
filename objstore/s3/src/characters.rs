//! Keys with characters that the XML of a reply cannot carry.
//!
//! What always holds: a reply can be parsed whatever the keys are. A carriage return arrives as itself; other control characters and
//! U+FFFE and U+FFFF are no part of XML 1.0 in any spelling and are shown as U+FFFD, so who has such keys lists with `encoding-type=url`.
//! What it leaves out: bodies that are streamed; those are objects. Bodies that are not XML, such as policies, also stay as they are.

use hyper::Response;
use s3s::{Body, S3Error};

/// Spells out or replaces what XML cannot carry as it is.
pub fn carried(mut response: Response<Body>) -> Response<Body> {
    if let Some(xml) = response.body().bytes().filter(|body| body.starts_with(b"<")).and_then(|b| replaced(&b)) {
        response.headers_mut().remove(hyper::header::CONTENT_LENGTH);
        *response.body_mut() = Body::from(xml);
    }
    response
}

/// Users' text for a reply that s3s writes. s3s fails on control characters before [`carried`] could replace them.
pub fn legible(text: String) -> String {
    let is_refused = |c: char| c < ' ' && !matches!(c, '\t' | '\n' | '\r');
    if text.contains(is_refused) { text.replace(is_refused, "\u{FFFD}") } else { text }
}

/// [`legible`] for a stored XML document.
pub fn legible_document(xml: &[u8]) -> Vec<u8> {
    replaced(xml).unwrap_or_else(|| xml.into())
}

/// [`legible`] for a message, which can quote the request.
pub fn legible_error(mut error: S3Error) -> S3Error {
    if let Some(message) = error.message() {
        error.set_message(legible(message.into()));
    }
    error
}

/// U+FFFE and U+FFFF, which are characters to UTF-8 and none to XML, are the only ones that begin so and end in 0xBE or 0xBF.
const NONCHARACTER: &[u8] = b"\xEF\xBF";

/// `None`: every character may stay.
fn replaced(xml: &[u8]) -> Option<Vec<u8>> {
    let stays = |at: usize| match xml[at] {
        b'\t' | b'\n' => true,
        0xBE | 0xBF => !xml[..at].ends_with(NONCHARACTER),
        b => b >= b' ',
    };
    if (0..xml.len()).all(stays) {
        return None;
    }
    let mut out = Vec::with_capacity(xml.len() + 64);
    for (at, b) in xml.iter().enumerate() {
        match b {
            _ if stays(at) => out.push(*b),
            // As itself a parser would read it as the end of a line.
            b'\r' => out.extend_from_slice(b"&#13;"),
            // The last byte of U+FFFD begins as they do.
            0xBE | 0xBF => out.push(0xBD),
            _ => out.extend_from_slice("\u{FFFD}".as_bytes()),
        }
    }
    Some(out)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_xml_cannot_carry_is_spelled_out_or_replaced() {
        assert_eq!(replaced("<Key>ü\t\n</Key>".as_bytes()), None);
        assert_eq!(replaced(b"<Key>a\rb\x01</Key>"), Some("<Key>a&#13;b\u{FFFD}</Key>".into()));
        assert_eq!(replaced("\u{FFFD}\u{10FFFF}\u{FBFF}".as_bytes()), None);
        assert_eq!(replaced("a\u{FFFE}\u{FFFF}ü\u{FFFD}".as_bytes()), Some("a\u{FFFD}\u{FFFD}ü\u{FFFD}".into()));
    }
}
