//! MinIO's ListenBucketNotification: `GET /BUCKET?events=NAME` answers with an endless stream of JSON lines.
//!
//! The caller's key and the bucket's policy are checked again for each page of events, and about twice a second without events.

use super::query::Query;
use super::{Frontend, address, authenticate, payload};
use crate::access::need::{Kind, Need};
use crate::access::{self, Access, Caller};
use crate::auth::Keys;
use crate::door::Inner;
use crate::events::readers::{self, Subscription, Update};
use crate::events::{names, record};
use crate::policy::Action;
use crate::service::Timed;
use bytes::Bytes;
use holdfast_objstore_proto::events::{Filter, Syntax};
use hyper::header::{CACHE_CONTROL, CONTENT_TYPE, HeaderValue};
use hyper::http::request::Parts;
use hyper::{Method, Response};
use s3s::{Body, S3ErrorCode, S3Result, s3_error};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, timeout};

const DEFAULT_PING: Duration = Duration::from_secs(5);
/// How soon a stream notices a shutdown or a due ping while no leader answers.
const TICK: Duration = Duration::from_millis(500);
/// Bounds the memory of a listener that does not read.
const CHUNK_BYTES: usize = 16 << 10;

pub struct Options {
    filter: Filter,
    ping: Option<Duration>,
}

struct Listener {
    door: Arc<Inner>,
    keys: Keys,
    session_token: Option<String>,
    head: Parts,
    access: Access,
    bucket: String,
    options: Options,
    subscription: Subscription,
    /// The update whose events are being sent.
    current: Option<Arc<Update>>,
}

/// The bucket, if this request asks to listen.
pub fn bucket(head: &Parts, query: &Query<'_>) -> Option<String> {
    if head.method != Method::GET || query.get("events").is_none() {
        return None;
    }
    address::target(head)?.as_bucket().map(Into::into)
}

pub async fn answer(frontend: &Frontend, head: Parts, query: &Query<'_>, bucket: String) -> S3Result<Response<Body>> {
    crate::access_log::note(&head.extensions, Some("listen_bucket_notification"));
    let timer = frontend.door.0.metrics.begin(Timed::listen_bucket_notification);
    let listener = Listener::start(frontend, head, query, bucket).await;
    timer.finish(listener.is_err());
    let chunks = futures::stream::unfold(listener?, |mut listener| async move { Some((Ok(listener.next_chunk().await?), listener)) });
    let mut response = Response::new(payload::into_body(futures::StreamExt::fuse(chunks)));
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/event-stream"));
    response.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-cache"));
    // nginx would otherwise hold the lines back.
    response.headers_mut().insert("x-accel-buffering", HeaderValue::from_static("no"));
    Ok(response)
}

pub fn parse_options(query: &Query<'_>) -> S3Result<Options> {
    let single = |name| match query.values(name)[..] {
        [] => Ok(""),
        [value] => Ok(value),
        _ => Err(s3_error!(InvalidArgument, "The parameter {name} is given twice.")),
    };
    let ping = match single("ping")? {
        "" => None,
        text if let Ok(seconds @ 1..=3600) = text.parse() => Some(Duration::from_secs(seconds)),
        _ => return Err(s3_error!(InvalidArgument, "The parameter ping is a number of seconds from 1 to 3600.")),
    };
    Ok(Options { filter: names::filter(&query.values("events"), single("prefix")?, single("suffix")?, names::as_in_minio)?, ping })
}

impl Listener {
    async fn start(frontend: &Frontend, head: Parts, query: &Query<'_>, bucket: String) -> S3Result<Self> {
        let door = frontend.door.0.clone();
        // Version 2 does not sign the parameters, so a link to a listing would become a listener.
        if Caller::of(&head.extensions).is_anonymous() || authenticate::signing(&head.headers, query).is_version_2 {
            return Err(s3_error!(AccessDenied, "Listening needs a request with Signature Version 4."));
        }

        let listed = query.get("prefix").and_then(|prefix| Syntax::Minio.listed_prefixes(prefix).pop());
        let listing = Kind::Listing { prefix: listed.as_deref(), delimiter: None, max_keys: None };
        let need = Need::bucket(Action::ListenBucketNotification, &bucket, listing);
        let access = access::authorize(&door, &head.extensions, &head.headers, need).await?;

        let mut options = parse_options(query)?;
        access.limit_listener(&head.extensions, &head.headers, &mut options.filter)?;

        let subscription = readers::subscribe(&door, &access.bucket()?).await?;
        let session_token = authenticate::session_token(&head, query).map(Into::into);
        Ok(Self {
            door,
            keys: frontend.authenticator.keys.clone(),
            session_token,
            head,
            access,
            bucket,
            options,
            subscription,
            current: None,
        })
    }

    /// `None` ends the stream.
    async fn next_chunk(&mut self) -> Option<Bytes> {
        let ping_at = Instant::now() + self.options.ping.unwrap_or(DEFAULT_PING);
        while !self.door.closing.load(Ordering::Acquire) {
            let lines = self.next_lines();
            if !lines.is_empty() {
                return Some(lines.into());
            }
            if Instant::now() >= ping_at {
                // A client that asks for no pings would take an empty record for an event.
                return Some(Bytes::from_static(if self.options.ping.is_some() { b"{\"Records\":null}\n" } else { b" " }));
            }
            if let Ok(received) = timeout(TICK, self.subscription.updates.recv()).await {
                let update = received?;
                self.check_rights(&update).await.ok()?;
                self.current = Some(update);
            }
        }
        None
    }

    fn next_lines(&mut self) -> String {
        let mut lines = String::new();
        let Some(update) = &self.current else { return lines };
        let first = self.subscription.first;
        for (number, event) in update.page.numbered().filter(|(number, _)| *number >= first) {
            let selected = self.options.filter.select_for_listener(number, event).into_iter().flatten();
            for mut found in selected.filter(|found| !update.is_outdated(found)) {
                let Parts { extensions, headers, .. } = &self.head;
                let may_read = match &found.headers {
                    Some(stored) => self.access.may_read(extensions, headers, &found.key, stored),
                    None => found.actor.is_some() && self.access.may_read_any_version(extensions, headers, &found.key),
                };
                if !may_read {
                    found.headers = None;
                    found.actor = None;
                }
                lines += &record::listener_line(&self.bucket, &found);
            }
            self.subscription.first = number.saturating_add(1);
            if lines.len() >= CHUNK_BYTES {
                break;
            }
        }
        lines
    }

    /// Waits while the key cannot be looked up.
    async fn check_rights(&mut self, update: &Update) -> S3Result<()> {
        let caller = loop {
            match self.keys.refresh(Caller::of(&self.head.extensions), self.session_token.as_deref()).await {
                Err(error) if *error.code() == S3ErrorCode::ServiceUnavailable && !self.door.closing.load(Ordering::Acquire) => {
                    tokio::time::sleep(TICK).await;
                }
                found => break found?,
            }
        };
        let Parts { extensions, headers, .. } = &self.head;
        self.access.renew_listener(caller, update.rules.clone(), extensions, headers, &mut self.options.filter)
    }
}
