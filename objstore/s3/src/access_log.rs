//! The access log: one line of JSON per request, written when its response ends or its client leaves.
//!
//! Requests never wait for the file. Lines collect in a bounded buffer, which a thread appends to the file.
//! No line holds a signature, so the log cannot be used to repeat a request.

use crate::access::Caller;
use crate::http::query::Query;
use crate::sts::web_identity::SignedIn;
use bytes::Bytes;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::http::Extensions;
use hyper::{HeaderMap, Request, Response};
use parking_lot::Mutex;
use serde_json::{Map, Value, json};
use std::fs::File;
use std::io::{self, Write};
use std::net::IpAddr;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll};
use std::time::Duration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
const FINAL_FLUSH_TIMEOUT: Duration = Duration::from_secs(5);
const BUFFER_BYTES_MAX: usize = 4 << 20;
/// Fits the longest key with every byte escaped.
const FIELD_BYTES_MAX: usize = 4096;
/// Other parameters are left out, because a mangled presigned URL can carry its signature under any name.
const LOGGED_PARAMETERS: [&str; 5] = ["prefix", "delimiter", "uploadId", "partNumber", "x-amz-copy-source"];

#[derive(Clone)]
pub struct AccessLog(Arc<Mutex<Batch>>);

#[derive(Default)]
struct Batch {
    lines: String,
    dropped: usize,
    /// Dropped once the batch is written.
    waiters: Vec<oneshot::Sender<()>>,
}

impl AccessLog {
    /// Creates the file if it is missing.
    pub fn check(path: &Path) -> io::Result<()> {
        open_file(path).map(drop)
    }

    /// The file may become writable only later. A batch is lost if `check` refuses the path.
    pub fn start(path: &Path, check: fn(&Path) -> io::Result<()>) -> io::Result<Self> {
        let (path, log) = (std::path::absolute(path)?, Self(Arc::default()));
        let batch = Arc::downgrade(&log.0);
        std::thread::Builder::new().name("s3-log".into()).spawn(move || write_batches(&path, check, &batch))?;
        Ok(log)
    }

    /// Waits, within a limit, until the lines so far are in the file.
    pub(crate) async fn flushed(&self) {
        let (waiter, written) = oneshot::channel();
        self.0.lock().waiters.push(waiter);
        let _ = timeout(FINAL_FLUSH_TIMEOUT, written).await;
    }

    pub(crate) fn begin(&self, request: &mut Request<Incoming>, client: IpAddr) -> Entry {
        let notes = Arc::new(Notes::default());
        request.extensions_mut().insert(notes.clone());
        let (headers, query) = (request.headers(), Query::parse(request.uri().query().unwrap_or("")));
        let parameters: Map<_, _> = LOGGED_PARAMETERS.into_iter().filter_map(|name| Some((name.into(), field(query.get(name)?)))).collect();
        let length = ["x-amz-decoded-content-length", "content-length"].into_iter().find_map(|name| headers.get(name));
        let line = json!({
            "time": OffsetDateTime::now_utc().format(&Rfc3339).ok(),
            "remote": client.to_string(),
            "method": field(request.method().as_str()),
            "host": header(headers, "host"),
            "path": field(request.uri().path()),
            "query": parameters,
            "copy_source": header(headers, "x-amz-copy-source"),
            "user_agent": header(headers, "user-agent"),
            "request_bytes": length.and_then(|value| value.to_str().ok()?.parse::<u64>().ok()),
            "status": null, "error": null, "request_id": null,
        });
        Entry { log: self.clone(), line, notes, started: Instant::now(), response_bytes: 0 }
    }
}

fn field(text: &str) -> Value {
    text[..text.floor_char_boundary(FIELD_BYTES_MAX)].into()
}

fn header(headers: &HeaderMap, name: &str) -> Value {
    headers.get(name).map_or(Value::Null, |value| field(&String::from_utf8_lossy(value.as_bytes())))
}

fn open_file(path: &Path) -> io::Result<File> {
    File::options().append(true).create(true).mode(0o600).open(path)
}

/// Opens the file for every batch, so rotation needs no signal.
fn write_batches(path: &Path, check: fn(&Path) -> io::Result<()>, pending: &Weak<Mutex<Batch>>) {
    let mut lost = 0;
    loop {
        std::thread::sleep(FLUSH_INTERVAL);
        let Some(pending) = pending.upgrade() else { return };
        let batch = std::mem::take(&mut *pending.lock());
        if batch.lines.is_empty() {
            continue;
        }
        // A failed write may have left part of a line.
        let separator = if lost > 0 { "\n" } else { "" };
        if let Err(e) = check(path).and_then(|()| open_file(path)).and_then(|mut file| write!(file, "{separator}{}", batch.lines)) {
            if lost == 0 {
                tracing::warn!("cannot write the access log {}: {e}", path.display());
            }
            lost += batch.lines.lines().count() + batch.dropped;
        } else if lost + batch.dropped > 0 {
            tracing::warn!("the access log lacks up to {} requests", std::mem::take(&mut lost) + batch.dropped);
        }
    }
}

/// A request extension for the facts that become known while the request runs.
#[derive(Default)]
struct Notes {
    access_key: OnceLock<String>,
    signed_in: OnceLock<SignedIn>,
    operation: OnceLock<&'static str>,
    error: OnceLock<String>,
}

/// Records the request's authenticated caller, and its operation once that is known.
pub fn note(extensions: &Extensions, operation: Option<&'static str>) {
    let Some(notes) = extensions.get::<Arc<Notes>>() else { return };
    if let Some(id) = Caller::of(extensions).access_key() {
        notes.access_key.get_or_init(|| id.into());
    }
    if let Some(signed_in) = Caller::of(extensions).signed_in() {
        notes.signed_in.get_or_init(|| signed_in.clone());
    }
    if let Some(operation) = operation {
        notes.operation.get_or_init(|| operation);
    }
}

/// Records the code of an operation's error. The response to a HEAD request has no body that would tell it.
pub fn error_noter(extensions: &Extensions) -> impl FnOnce(&s3s::S3Error) + use<> {
    let notes = extensions.get::<Arc<Notes>>().cloned();
    move |error| {
        if let Some(notes) = notes {
            notes.error.get_or_init(|| error.code().as_str().into());
        }
    }
}

/// Logs its request when dropped.
pub struct Entry {
    log: AccessLog,
    line: Value,
    notes: Arc<Notes>,
    started: Instant,
    response_bytes: u64,
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.line["access_key"] = json!(self.notes.access_key.get());
        if let Some(SignedIn { user, subject, role, .. }) = self.notes.signed_in.get() {
            self.line["user"] = json!(user);
            self.line["role"] = json!(role);
            if !subject.is_empty() {
                self.line["subject"] = json!(subject);
            }
        }
        self.line["operation"] = json!(self.notes.operation.get());
        self.line["response_bytes"] = self.response_bytes.into();
        self.line["duration_ms"] = (self.started.elapsed().as_micros() as f64 / 1000.0).into();
        let line = format!("{}\n", self.line);
        let mut batch = self.log.0.lock();
        if batch.lines.len() < BUFFER_BYTES_MAX { batch.lines.push_str(&line) } else { batch.dropped += 1 }
    }
}

/// A response body that counts its bytes for the log.
pub struct Logged {
    body: s3s::Body,
    entry: Option<Entry>,
}

impl Logged {
    pub fn wrap(response: Response<s3s::Body>, mut entry: Option<Entry>) -> Response<Self> {
        if let Some(Entry { line, notes, .. }) = &mut entry {
            let xml = response.body().bytes().filter(|_| !response.status().is_success()).unwrap_or_default();
            let in_body = str::from_utf8(&xml).ok().and_then(|xml| xml.split_once("<Code>")?.1.split('<').next());
            let status = response.status();
            let is_error = status.is_client_error() || status.is_server_error();
            // s3s refuses a malformed HEAD request before the operation begins.
            let of_head = || notes.error.get().map_or("InvalidRequest", String::as_str);
            line["error"] = json!(in_body.or_else(|| is_error.then(of_head)));
            line["status"] = status.as_u16().into();
            line["request_id"] = header(response.headers(), "x-amz-request-id");
        }
        response.map(|body| Self { body, entry })
    }
}

impl Body for Logged {
    type Data = Bytes;
    type Error = io::Error;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<io::Result<Frame<Bytes>>>> {
        let polled = Pin::new(&mut self.body).poll_frame(cx).map_err(io::Error::other);
        if let (Some(entry), Poll::Ready(Some(Ok(frame)))) = (&mut self.entry, &polled) {
            entry.response_bytes += frame.data_ref().map_or(0, Bytes::len) as u64;
        }
        polled
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}
