//! STS GetCallerIdentity, with which tools test their credentials. As on AWS, no policy can deny it.

use super::{ACCOUNT, assumed_role_arn, element, has_action, reply};
use crate::access::Caller;

pub const ACTION: &str = "GetCallerIdentity";

pub fn is_asked(form: &[u8]) -> bool {
    has_action(form, ACTION)
}

/// The XML of the reply. `signer` is the key id in the request's signature.
pub fn describe(caller: &Caller, signer: &str) -> String {
    let key = caller.access_key().unwrap_or_default();
    let arn = if caller.is_temporary() {
        let role = caller.signed_in().map_or(key, |user| user.role.as_str());
        assumed_role_arn(role, signer)
    } else if caller.is_root() {
        format!("arn:aws:iam::{ACCOUNT}:root")
    } else {
        format!("arn:aws:iam::{ACCOUNT}:user/{key}")
    };

    reply(ACTION, &[element("Arn", &arn), element("UserId", signer), element("Account", ACCOUNT)].concat())
}
