//! The calls of `holdfast events` and of `holdfast bucket set --keep-events`.

use super::buckets::{explain, name, text};
use super::call::{Metadata, Need, call};
use crate::api::{self, Kind, Result};
use holdfast_meta_server::Service;
use holdfast_objstore_proto::events::{Action, Cause, Cursor, Event, EventChange, Start};
use holdfast_objstore_proto::meta;

call!(api::KeepEventsRequest, Metadata, keep, |r| {
    api::require(r.keep_ms.is_none_or(|ms| ms >= 1000), "events are kept for at least one second")?;
    Need::change(&r.bucket).setting(match r.keep_ms {
        Some(ms) => format!("keep the events of {:?} for {} s", r.bucket, ms / 1000),
        None => format!("stop keeping the events of {:?}", r.bucket),
    })
});
async fn keep(r: api::KeepEventsRequest, service: &Service) -> Result<api::Done> {
    let keep_ns = r.keep_ms.map(|ms| i64::try_from(ms.saturating_mul(1_000_000)).unwrap_or(i64::MAX));
    let changed = async {
        let bucket = service.bucket(&name(&r.bucket))?.id;
        service.remember_event_period(bucket, keep_ns).await?;
        service.change_events(EventChange::Keep { bucket, keep_ns }).await
    };
    changed.await.map_err(|error| explain(error, service, &r.bucket, &[]))?;
    Ok(api::Done {})
}

call!(api::ListEventsRequest, Metadata, read, |r| start(r).map(|_| Need::read(&r.bucket).reading())?);
async fn read(r: api::ListEventsRequest, service: &Service) -> Result<api::ListEventsReply> {
    let start = start(&r)?;
    let found = async { service.read_events(service.bucket(&name(&r.bucket))?.id, start).await };
    let page = match found.await.map_err(|error| explain(error, service, &r.bucket, &[]))? {
        Ok(page) => page,
        Err(gap) => return Ok(api::ListEventsReply { gap: Some(gap.to_string()), ..Default::default() }),
    };
    let wanted = page.numbered().filter(|(_, event)| r.with_attributes || event.action != Action::AttributesChanged);
    let events = wanted.filter_map(|(number, event)| describe(Cursor { next: number + 1, ..page.start }, event)).collect();
    Ok(api::ListEventsReply { start: page.start.to_string(), events, next: page.end().to_string(), has_more: page.has_more, gap: None })
}

fn start(request: &api::ListEventsRequest) -> Result<Start> {
    match &request.after {
        Some(cursor) => cursor.parse().map(Start::After).map_err(|why| Kind::Invalid.because(why)),
        None if request.from_oldest => Ok(Start::Oldest),
        None => Ok(Start::Now),
    }
}

fn describe(cursor: Cursor, event: &Event) -> Option<api::Event> {
    let (change, from) = match &event.action {
        Action::Created | Action::Uncovered => ("created", None),
        Action::Removed | Action::MarkerCreated | Action::Discarded => ("removed", None),
        Action::Renamed { from } => ("renamed", Some(&from[..])),
        Action::ObjectRemoved => ("object-removed", None),
        Action::VersionRemoved => ("version-removed", None),
        Action::AttributesChanged => ("attributes", None),
        // The rename of the directory stands for everything below it.
        Action::LeftWithDirectory => return None,
    };

    let kind = match event.kind {
        meta::Kind::File => "file",
        meta::Kind::Dir => "directory",
        meta::Kind::Symlink => "symlink",
        _ => "special",
    };
    let (size, etag) = event.content.clone().unzip();

    Some(api::Event {
        cursor: cursor.to_string(),
        time_ns: event.time,
        change: change.into(),
        kind: kind.into(),
        path: text(&event.path),
        from: from.map(text),
        size,
        etag,
        version_id: event.version.map(|version| version.to_string()),
        incomplete: event.is_incomplete,
        expired: event.details.cause == Cause::Expiry,
        raw_path: api::raw(&event.path),
        raw_from: from.and_then(api::raw),
        caller: event.details.caller.clone().map(Into::into),
    })
}
