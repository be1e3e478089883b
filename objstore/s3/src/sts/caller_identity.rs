//! STS GetCallerIdentity, with which tools test their credentials. As on AWS, no policy can deny it.

use super::{element, has_action, reply};
use crate::access::Caller;

pub(super) const ACTION: &str = "GetCallerIdentity";
/// Tools expect twelve digits. Policies and roles ignore the number.
const ACCOUNT: &str = "000000000000";

pub fn is_asked(form: &[u8]) -> bool {
    has_action(form, ACTION)
}

/// The XML of the reply. `signer` is the key id in the request's signature.
pub fn describe(caller: &Caller, signer: &str) -> String {
    let key = caller.access_key().unwrap_or_default();
    let arn = if caller.is_temporary() {
        let role = caller.signed_in().map_or(key, |user| user.role.as_str());
        format!("arn:aws:sts::{ACCOUNT}:assumed-role/{role}/{signer}")
    } else if caller.is_root() {
        format!("arn:aws:iam::{ACCOUNT}:root")
    } else {
        format!("arn:aws:iam::{ACCOUNT}:user/{key}")
    };

    reply(ACTION, &[element("Arn", &arn), element("UserId", signer), element("Account", ACCOUNT)].concat())
}
