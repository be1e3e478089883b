//! Reads a `multipart/form-data` body: the fields before the file into memory, and the file as a stream.

use crate::error;
use bytes::{Buf, Bytes, BytesMut};
use futures::{Stream, TryStreamExt};
use memchr::memmem;
use s3s::{S3Error, S3Result, s3_error};
use std::collections::BTreeMap;

/// The limit on the bytes before the file, which are read before the sender is known, and on those after it.
const FIELDS_BYTES_MAX: usize = 32 << 10;
const PART_HEADERS_MAX: usize = 8;
/// RFC 2046, section 5.1.1.
const BOUNDARY_BYTES_MAX: usize = 70;

/// Values by lower-case name.
pub type Fields = BTreeMap<String, String>;

pub struct Reader<S> {
    body: S,
    buffer: BytesMut,
    delimiter: Vec<u8>,
    /// Bytes that may still come before the file.
    allowance: usize,
}

fn malformed(why: &str) -> S3Error {
    error::custom("MalformedPOSTRequest", 400, format!("The form is not valid multipart/form-data: {why}."))
}

fn too_large() -> S3Error {
    error::custom("MaxPostPreDataLengthExceededError", 400, format!("The fields of a form have at most {FIELDS_BYTES_MAX} bytes."))
}

/// A parameter of a header such as Content-Disposition. Browsers percent-encode quotes and do not escape backslashes.
fn parse_parameter<'a>(header: &'a str, name: &str) -> Option<&'a str> {
    let mut quoted = false;
    let mut parameters = header.split(move |c: char| {
        quoted ^= c == '"';
        c == ';' && !quoted
    });
    let value =
        parameters.find_map(|parameter| parameter.split_once('=').filter(|(key, _)| key.trim().eq_ignore_ascii_case(name)))?.1.trim();
    Some(value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value))
}

/// The field name and the file name in the headers of a part.
fn parse_part(headers: &[u8]) -> S3Result<(String, String)> {
    let mut slots = [httparse::EMPTY_HEADER; PART_HEADERS_MAX];
    let Ok(httparse::Status::Complete((_, headers))) = httparse::parse_headers(headers, &mut slots) else {
        return Err(malformed("the headers of a part cannot be read"));
    };
    let disposition = headers.iter().find(|header| header.name.eq_ignore_ascii_case("content-disposition"));
    let disposition = disposition.and_then(|header| str::from_utf8(header.value).ok()).unwrap_or("");
    let name = parse_parameter(disposition, "name").ok_or_else(|| malformed("a part has no name, or a name that is not UTF-8"))?;
    let filename = parse_parameter(disposition, "filename").and_then(|path| path.rsplit(['/', '\\']).next());
    Ok((name.to_ascii_lowercase(), filename.unwrap_or("").to_string()))
}

impl<S: Stream<Item = S3Result<Bytes>> + Unpin> Reader<S> {
    pub fn new(content_type: &str, body: S) -> S3Result<Self> {
        let boundary = parse_parameter(content_type, "boundary").filter(|text| (1..=BOUNDARY_BYTES_MAX).contains(&text.len()));
        let delimiter = format!("\r\n--{}", boundary.ok_or_else(|| malformed("Content-Type names no valid boundary"))?).into_bytes();
        // The first delimiter has no line break before it.
        Ok(Self { body, buffer: BytesMut::from(&b"\r\n"[..]), delimiter, allowance: FIELDS_BYTES_MAX })
    }

    async fn fill(&mut self) -> S3Result<()> {
        let data = self.body.try_next().await?.ok_or_else(|| malformed("it ends early or has no field named file"))?;
        self.buffer.extend_from_slice(&data);
        Ok(())
    }

    /// The bytes up to and including `end`.
    async fn through(&mut self, end: &[u8]) -> S3Result<BytesMut> {
        let mut searched = 0;
        loop {
            let window = &self.buffer[..self.buffer.len().min(self.allowance)];
            if let Some(at) = memmem::find(&window[searched..], end) {
                let length = searched + at + end.len();
                self.allowance -= length;
                return Ok(self.buffer.split_to(length));
            }
            if window.len() == self.allowance {
                return Err(too_large());
            }
            searched = window.len().saturating_sub(end.len());
            self.fill().await?;
        }
    }

    /// Reads up to the first byte of the file. Returns the fields and the file's name.
    pub async fn fields(&mut self) -> S3Result<(Fields, String)> {
        let (delimiter, mut fields) = (self.delimiter.clone(), Fields::new());
        self.through(&delimiter).await?;
        loop {
            if !self.through(b"\r\n").await?.trim_ascii().is_empty() {
                return Err(malformed("it has no field named file"));
            }
            let (name, filename) = parse_part(&self.through(b"\r\n\r\n").await?)?;
            if name == "file" {
                return Ok((fields, filename));
            }
            let value = self.through(&delimiter).await?;
            let value = str::from_utf8(&value[..value.len() - delimiter.len()]).map_err(|_| malformed("a field is not UTF-8"))?;
            if fields.insert(name.clone(), value.into()).is_some() {
                return Err(s3_error!(InvalidArgument, "The form has the field {name} twice."));
            }
        }
    }

    /// The next bytes of the file, or `None` once its delimiter has arrived. Fields after the file are ignored, as on AWS.
    pub async fn file_data(&mut self) -> S3Result<Option<Bytes>> {
        loop {
            let length = match memmem::find(&self.buffer, &self.delimiter) {
                Some(0) => return self.discard_rest().await.map(|()| None),
                Some(at) => at,
                // The end of the buffer may be the start of the delimiter.
                None => self.buffer.len().saturating_sub(self.delimiter.len()),
            };
            if length > 0 {
                return Ok(Some(self.buffer.split_to(length).freeze()));
            }
            self.fill().await?;
        }
    }

    async fn discard_rest(&mut self) -> S3Result<()> {
        let mut length = self.buffer.len();
        self.buffer.advance(length);
        while length <= FIELDS_BYTES_MAX {
            let Some(data) = self.body.try_next().await? else { return Ok(()) };
            length += data.len();
        }
        Err(too_large())
    }
}
