//! The kind of request behind a command. A form and a copy are `PutObject` commands with a mark among their headers.

use holdfast_objstore_proto::events::{COPY_HEADER, Cause, FORM_HEADER};
use holdfast_objstore_proto::meta::{Command, PutObject};
use std::borrow::Cow;

pub(crate) fn cause_of(command: &Command) -> Cause {
    match command {
        Command::PutObject(put) | Command::PutObjectWithUmask(put, _) => put.info.headers.iter().find_map(marked).unwrap_or_default(),
        Command::CompleteUpload { .. } | Command::CompleteUploadWithUmask { .. } => Cause::Upload,
        Command::Expire(_) => Cause::Expiry,
        _ => Cause::Plain,
    }
}

pub(crate) fn without_cause(put: &PutObject) -> Cow<'_, PutObject> {
    let mut put = Cow::Borrowed(put);
    if put.info.headers.iter().any(|header| marked(header).is_some()) {
        put.to_mut().info.headers.retain(|header| marked(header).is_none());
    }
    put
}

fn marked((name, _): &(String, String)) -> Option<Cause> {
    match name.as_str() {
        FORM_HEADER => Some(Cause::Form),
        COPY_HEADER => Some(Cause::Copy),
        _ => None,
    }
}
