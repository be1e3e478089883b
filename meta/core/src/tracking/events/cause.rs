//! The request behind a command. A gateway marks a form, a copy and the client's name among the new object's headers.

use holdfast_objstore_proto::caller::Caller;
use holdfast_objstore_proto::events::{AGENT_HEADER, COPY_HEADER, Cause, Details, FORM_HEADER};
use holdfast_objstore_proto::meta::{Command, ObjectInfo, PutObject};
use std::borrow::Cow;

pub(crate) fn request_of(command: &Command, caller: Option<Caller>) -> Details {
    let (cause, user_agent) = match command {
        Command::PutObject(put) | Command::PutObjectWithUmask(put, _) => {
            (put.info.headers.iter().find_map(marked_cause).unwrap_or_default(), marked_agent(&put.info))
        }
        Command::CompleteUpload { info, .. } | Command::CompleteUploadWithUmask { info, .. } => (Cause::Upload, marked_agent(info)),
        Command::DeleteObjectWithAgent { user_agent, .. } => (Cause::Plain, user_agent.as_str()),
        Command::Expire(_) => (Cause::Expiry, ""),
        _ => (Cause::Plain, ""),
    };
    Details { cause, user_agent: user_agent.into(), headers: Vec::new(), caller }
}

pub(crate) fn without_marks(put: &PutObject) -> Cow<'_, PutObject> {
    let mut put = Cow::Borrowed(put);
    if put.info.headers.iter().any(is_mark) {
        put.to_mut().info.headers.retain(|header| !is_mark(header));
    }
    put
}

pub(crate) fn info_without_marks(info: &ObjectInfo) -> ObjectInfo {
    let mut info = info.clone();
    info.headers.retain(|header| !is_mark(header));
    info
}

fn is_mark(header: &(String, String)) -> bool {
    header.0 == AGENT_HEADER || marked_cause(header).is_some()
}

fn marked_cause((name, _): &(String, String)) -> Option<Cause> {
    match name.as_str() {
        FORM_HEADER => Some(Cause::Form),
        COPY_HEADER => Some(Cause::Copy),
        _ => None,
    }
}

fn marked_agent(info: &ObjectInfo) -> &str {
    info.headers.iter().find(|(name, _)| name == AGENT_HEADER).map_or("", |(_, value)| value)
}
