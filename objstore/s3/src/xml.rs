//! The one gate for XML from outside: request bodies, the fields of forms, and settings files.
//!
//! s3s reads `3,650` as 3, and drops CDATA, stray text and many unknown elements. It therefore sees only documents that [`plain`] has
//! checked against the [`schema`] and written again. Required and repeated elements are left to s3s, and ranges to the operations.

mod schema;
#[cfg(test)]
mod tests;

use quick_xml::Reader;
use quick_xml::escape::{minimal_escape, resolve_xml_entity};
use quick_xml::events::{BytesDecl, BytesRef, BytesStart, Event};
use s3s::dto::{Timestamp, TimestampFormat};
use s3s::xml::{Deserialize, Deserializer};
use s3s::{S3Error, S3Result, s3_error};
use schema::Content;
use std::borrow::Cow;

/// As for the largest request body. Escaping can make CDATA five times as long.
const PLAIN_BYTES_MAX: usize = 8 << 20;
const WHITE_SPACE: [char; 4] = [' ', '\t', '\r', '\n'];

pub fn parse<T: for<'a> Deserialize<'a>>(document: &[u8]) -> S3Result<T> {
    let plain = plain(document)?;
    let parsed = T::deserialize(&mut Deserializer::new(plain.as_bytes()));
    parsed.map_err(|why| s3_error!(MalformedXML, "The XML is not the document that is expected here ({why})."))
}

/// The same document with nothing but known elements and checked values. An error is `MalformedXML`, and names the element.
///
/// Line ends stay as they are. A client that leaves a carriage return in a key unescaped means that key.
pub fn plain(document: &[u8]) -> S3Result<String> {
    let text = str::from_utf8(document).map_err(|_| malformed("it is not UTF-8"))?.trim_start_matches('\u{feff}');
    let mut reader = Reader::from_str(text);
    reader.config_mut().expand_empty_elements = true;
    let mut writer = Writer::default();

    loop {
        match reader.read_event().map_err(malformed)? {
            Event::Start(tag) => writer.start(&tag)?,
            Event::End(_) => writer.end()?,
            Event::Text(piece) => writer.text(&piece)?,
            Event::CData(piece) => writer.text(&piece)?,
            Event::GeneralRef(reference) => writer.text(&resolve(&reference)?)?,
            Event::Decl(declaration) => check_encoding(&declaration, text)?,
            Event::DocType(_) => return Err(malformed("it has a DOCTYPE")),
            Event::Comment(_) | Event::PI(_) => {}
            Event::Empty(_) => unreachable!("the reader expands empty elements"),
            Event::Eof if writer.open.is_empty() && !writer.plain.is_empty() => return Ok(writer.plain),
            Event::Eof => return Err(malformed("it is incomplete")),
        }
    }
}

#[derive(Default)]
struct Writer {
    plain: String,
    /// The elements that have begun, from the root on.
    open: Vec<(&'static str, Content)>,
    /// The text of the innermost one so far.
    value: String,
    /// How deep the reader is inside an element that is left out.
    skipped: usize,
}

impl Writer {
    fn start(&mut self, tag: &BytesStart<'_>) -> S3Result<()> {
        if self.skipped > 0 {
            self.skipped += 1;
            return Ok(());
        }

        let name = tag.name().0;
        let (parent, content) = match self.open.last() {
            Some(parent) => *parent,
            None if self.plain.is_empty() => ("an S3 request", Content::Elements(schema::DOCUMENTS)),
            None => return Err(malformed("it has a second root element")),
        };

        match content.child(name) {
            None => return Err(s3_error!(MalformedXML, "{name:.64} is not an element of {parent}.")),
            Some((_, Content::Ignored)) => self.skipped = 1,
            Some(element) => {
                check_attributes(tag)?;
                self.plain.extend(["<", &**tag, ">"]);
                self.open.push(element);
            }
        }
        Ok(())
    }

    fn text(&mut self, piece: &str) -> S3Result<()> {
        match self.open.last() {
            _ if self.skipped > 0 => {}
            Some((_, content)) if content.is_value() => self.value.push_str(piece),
            _ if piece.trim_matches(WHITE_SPACE).is_empty() => {}
            Some((name, _)) => return Err(s3_error!(MalformedXML, "{name} holds elements, and no text.")),
            None => return Err(malformed("it has text outside of its root element")),
        }
        Ok(())
    }

    fn end(&mut self) -> S3Result<()> {
        if self.skipped > 0 {
            self.skipped -= 1;
            return Ok(());
        }

        let (name, content) = self.open.pop().ok_or_else(|| malformed("it ends an element that has not begun"))?;
        let value = checked(content, &self.value)
            .map_err(|expected| s3_error!(MalformedXML, "{name} must be {expected}, and is '{:.64}'.", self.value))?;
        self.plain.extend([&*value, "</", name, ">"]);
        self.value.clear();

        if self.plain.len() > PLAIN_BYTES_MAX {
            return Err(s3_error!(MaxMessageLengthExceeded, "With its text escaped, the XML has at most {PLAIN_BYTES_MAX} bytes."));
        }
        Ok(())
    }
}

/// The value as s3s must get it, or what it should have been. As in XML Schema, white space counts only in text.
fn checked(content: Content, value: &str) -> Result<Cow<'_, str>, String> {
    let word = value.trim_matches(WHITE_SPACE);
    let number = |max: i64| match word.parse::<i64>() {
        Ok(number) if (-max..=max).contains(&number) => Ok(number.to_string().into()),
        _ => Err(format!("a whole number of at most {max}, in plain digits")),
    };
    let date = |format, example: &str| match Timestamp::parse(format, word) {
        Ok(_) => Ok(minimal_escape(word)),
        Err(_) => Err(format!("a date such as {example}")),
    };

    match content {
        Content::Int => number(i32::MAX.into()),
        Content::Long => number(i64::MAX),
        Content::Boolean if matches!(word, "true" | "false" | "TRUE" | "FALSE") => Ok(word.into()),
        Content::Boolean => Err("true or false".into()),
        Content::Date => date(TimestampFormat::DateTime, "2030-01-01T00:00:00Z"),
        Content::HttpDate => date(TimestampFormat::HttpDate, "Tue, 01 Jan 2030 00:00:00 GMT"),
        Content::Text | Content::Elements(_) | Content::Extensible(_) | Content::Ignored => Ok(minimal_escape(value)),
    }
}

fn resolve(reference: &BytesRef<'_>) -> S3Result<Cow<'static, str>> {
    let name: &str = reference;
    match reference.resolve_char_ref().map_err(malformed)? {
        Some(character @ ('\t' | '\n' | '\r' | ' '..='\u{FFFD}' | '\u{10000}'..)) => Ok(character.to_string().into()),
        _ => resolve_xml_entity(name).map(Cow::Borrowed).ok_or_else(|| malformed(format_args!("&{name}; is no character of XML"))),
    }
}

/// S3's only attributes belong to namespaces. `<Filter Prefix="logs/"/>` would otherwise match every key.
fn check_attributes(tag: &BytesStart<'_>) -> S3Result<()> {
    for attribute in tag.attributes().with_checks(false) {
        let name = attribute.map_err(malformed)?.key.0;
        if name != "xmlns" && !name.contains(':') {
            return Err(s3_error!(MalformedXML, "{name:.64} is not an attribute of {}.", tag.name().0));
        }
    }
    Ok(())
}

/// In another encoding, the same bytes would name another key. Some libraries declare UTF-16 and send UTF-8.
fn check_encoding(declaration: &BytesDecl<'_>, text: &str) -> S3Result<()> {
    match declaration.encoding().transpose().map_err(malformed)? {
        Some(name) if !name.to_ascii_lowercase().starts_with("utf") && !text.is_ascii() => Err(malformed("its encoding is not UTF-8")),
        _ => Ok(()),
    }
}

fn malformed(why: impl std::fmt::Display) -> S3Error {
    s3_error!(MalformedXML, "The XML is malformed: {:.200}.", why.to_string())
}
