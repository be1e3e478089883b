//! Selects events by `--path`, `--since` and `--user`. The command does that itself, so it works with a leader of any release.

use crate::args::events::Events;
use crate::args::moment::Moment;
use crate::bucket_path::{self, Target};
use crate::prompt::Asking;
use anyhow::ensure;
use holdfast_fs_daemon::api::{ChangeCaller, Event};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use nix::unistd::User;

#[derive(Default)]
pub struct Filter {
    /// Without a slash at either end.
    path: Option<Vec<u8>>,
    since_ns: Option<i64>,
    /// The text, and the uid that it stands for on this machine.
    user: Option<(String, Option<u32>)>,
}

impl Filter {
    pub async fn new(args: &Events) -> anyhow::Result<Self> {
        let target = Target { cluster: &args.of.cluster, bucket: &args.of.bucket, snapshot: None };
        let path = match &args.path {
            Some(typed) => Some(trimmed(&bucket_path::resolve(Some(typed.as_os_str()), target, Asking::OnTerminal).await?)?),
            None => None,
        };

        let since_ns = args.since.map(|since| match since {
            Moment::At(ns) => ns,
            Moment::Ago(span) => (RealClock.wall_ns() as i64).saturating_sub(span.as_nanos().try_into().unwrap_or(i64::MAX)),
        });

        let uid_of = |text: &str| text.parse::<u32>().ok().or_else(|| Some(User::from_name(text).ok()??.uid.as_raw()));
        let user = args.user.as_deref().map(str::trim).map(|text| (text.to_owned(), uid_of(text.strip_prefix("uid:").unwrap_or(text))));
        Ok(Self { path, since_ns, user })
    }

    pub fn is_set(&self) -> bool {
        self.path.is_some() || self.since_ns.is_some() || self.user.is_some()
    }

    pub fn passes(&self, event: &Event) -> bool {
        self.since_ns.is_none_or(|since| event.time_ns >= since)
            && self.path.as_ref().is_none_or(|path| concerns(event, path))
            && self.user.as_ref().is_none_or(|(text, uid)| event.caller.as_ref().is_some_and(|caller| is_by(caller, text, *uid)))
    }
}

fn trimmed(mut bytes: &[u8]) -> anyhow::Result<Vec<u8>> {
    while let [b'/', rest @ ..] | [b'.', b'/', rest @ ..] | [rest @ .., b'/'] = bytes {
        bytes = rest;
    }
    ensure!(!bytes.starts_with(b"../") && bytes != b"..", "--path starts at the root of the bucket, such as reports/q3.pdf");
    Ok(if bytes == b"." { Vec::new() } else { bytes.to_vec() })
}

fn concerns(event: &Event, wanted: &[u8]) -> bool {
    let path = event.raw_path.as_deref().unwrap_or(event.path.as_bytes());
    let from = event.raw_from.as_deref().or(event.from.as_deref().map(str::as_bytes));
    let moves_directory = from.is_some() && event.kind == "directory";
    [Some(path), from].into_iter().flatten().any(|path| contains(wanted, path) || moves_directory && contains(path, wanted))
}

fn contains(outer: &[u8], inner: &[u8]) -> bool {
    outer.is_empty() || inner.strip_prefix(outer).is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
}

fn is_by(caller: &ChangeCaller, text: &str, uid: Option<u32>) -> bool {
    match (caller.uid, caller.key.as_deref()) {
        (Some(own), _) => Some(own) == uid,
        (None, Some(key)) => key == text || caller.signed_in.as_deref() == Some(text),
        (None, None) => caller.kind == text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: &str, from: Option<&str>, path: &str) -> Event {
        Event { kind: kind.into(), from: from.map(Into::into), path: path.into(), ..Event::default() }
    }

    #[test]
    fn a_path_selects_itself_what_is_below_it_and_the_renames_above_it() {
        let filter = Filter { path: Some(trimmed(b"/./a/b//").unwrap()), ..Filter::default() };
        let selected = [
            event("file", None, "a/b"),
            event("file", None, "a/b/c"),
            event("file", Some("a/b"), "x"),
            event("directory", Some("a"), "z"),
            event("directory", Some("z"), "a"),
        ];
        let others = [event("file", None, "a/bc"), event("directory", None, "a"), event("file", Some("a"), "z")];

        assert!(selected.iter().all(|event| filter.passes(event)));
        assert!(!others.iter().any(|event| filter.passes(event)));
        assert!(trimmed(b"/../a").is_err());
    }

    #[test]
    fn a_user_selects_no_event_without_a_caller() {
        let filter = Filter { user: Some(("7".into(), Some(7))), ..Filter::default() };
        let by = |uid, key: Option<&str>| Event {
            caller: Some(ChangeCaller { uid, key: key.map(Into::into), ..ChangeCaller::default() }),
            ..Event::default()
        };

        let passes = [by(Some(7), None), by(None, Some("7")), by(Some(8), None), Event::default()].map(|event| filter.passes(&event));
        assert_eq!(passes, [true, true, false, false]);
    }
}
