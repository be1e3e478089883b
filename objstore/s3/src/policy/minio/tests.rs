//! The translation of MinIO's policies.

use super::translate::{self, Holder};
use crate::policy::context::{self, Context};
use crate::policy::{Action, Json, Policy, Sender, Verdict};
use holdfast_objstore_proto::access::Dialect;
use serde_json::{Value, json};

const ALL: &str = "arn:aws:s3:::*";

fn document(statements: Value) -> Json {
    Json::parse(&json!({"Version": "2012-10-17", "Statement": statements}).to_string()).unwrap()
}

/// The verdict on a read by an access key of alice, and the number of notes.
fn read(statements: Value, resource: &str) -> (Verdict, usize) {
    let mut notes = Vec::new();
    let holder = Holder { user: "alice", principal_type: Some("AssumedRole") };
    let translated = translate::identity(&[document(statements)], holder, &mut notes).unwrap();
    let mut facts = Context::default();
    facts.add(context::USER_NAME, "KEY");
    let policy = Policy::parse_identity(&translated.to_string(), Dialect::Minio).unwrap();
    (policy.evaluate(Sender::default(), Action::GetObject, resource, &facts), notes.len())
}

#[test]
fn a_deny_reaches_as_far_as_in_minio_or_further() {
    let allow = json!({"Effect": "Allow", "Action": ["s3:*", "s3:HeadBucket", "s3:DeleteBucketCors"], "Resource": ALL});
    for (changes, expected) in [
        (json!({"Condition": {"StringEquals": {"aws:username": "alice"}}}), (Verdict::Denies, 0)),
        (json!({"Condition": {"StringNotEquals": {"aws:userid": "alice"}}}), (Verdict::AllowsEveryone, 0)),
        (json!({"Condition": {"StringEquals": {"aws:principaltype": "AssumedRole"}}}), (Verdict::Denies, 0)),
        (json!({"Condition": {"StringEquals": {"aws:groups": "guests"}}}), (Verdict::Denies, 1)),
        (json!({"Condition": {"ForAnyValue:StringNotEquals": {"s3:prefix": "a"}}}), (Verdict::Denies, 0)),
        (json!({"Resource": "arn:aws:s3:::box/${jwt:sub}/a"}), (Verdict::Denies, 1)),
        (json!({"Resource": "arn:aws:s3:::box/é"}), (Verdict::Denies, 0)),
        (json!({"Resource": "arn:aws:s3:::box/??/"}), (Verdict::Denies, 0)),
        (json!({"Resource": "arn:aws:s3:::other/*"}), (Verdict::AllowsEveryone, 0)),
        (json!({"Resource": "arn:aws:s3:::other/*", "Action": "*"}), (Verdict::Denies, 0)),
    ] {
        let mut deny = json!({"Effect": "Deny", "Action": "s3:GetObject", "Resource": ALL});
        deny.as_object_mut().unwrap().extend(changes.as_object().unwrap().clone());
        assert_eq!(read(json!([allow, deny]), "box/é/"), expected, "{changes}");
    }
}

#[test]
fn a_policy_without_a_usable_statement_denies_everything() {
    let unknown = json!({"Effect": "Allow", "Action": "s3:*", "Resource": ALL, "Condition": {"StringEquals": {"jwt:sub": "a"}}});
    assert_eq!(read(json!([unknown, {"Effect": "Allow", "Action": "admin:*"}]), "box/a"), (Verdict::Denies, 2));
    assert_eq!(read(json!([]), "box/a"), (Verdict::Denies, 0));
}

#[test]
fn a_bucket_policy_decides_only_anonymous_requests() {
    let statement = |effect, principal, action, key| json!({"Effect": effect, "Principal": {"AWS": [principal]}, "Action": [action], "Resource": [format!("arn:aws:s3:::box/{key}")]});
    let given = json!([
        statement("Allow", "*", "s3:GetObject", "*"),
        statement("Allow", "*", "s3:DeleteObjectVersion", "*"),
        statement("Allow", "alice", "s3:*", "*"),
        statement("Deny", "*", "s3:GetObject", "private"),
    ]);
    let mut notes = Vec::new();
    let policy = Policy::parse(&translate::bucket(&document(given), &mut notes).unwrap().unwrap().to_string(), "box").unwrap();
    let verdict = |access_key: Option<&str>, action, resource| {
        let mut facts = Context::default();
        facts.add(context::USER_ID, access_key.unwrap_or(context::ANONYMOUS));
        policy.evaluate(Sender { access_key, is_root: false }, action, resource, &facts)
    };
    assert_eq!(verdict(None, Action::GetObjectVersion, "box/a"), Verdict::AllowsEveryone);
    assert_eq!(verdict(None, Action::GetObjectVersion, "box/private"), Verdict::Denies);
    assert_eq!(verdict(None, Action::DeleteObjectVersion, "box/a"), Verdict::Silent);
    assert_eq!(verdict(Some("alice"), Action::DeleteObject, "box/a"), Verdict::Silent);
    assert_ne!(verdict(Some("alice"), Action::GetObject, "box/private"), Verdict::Denies);
    assert_eq!(notes.len(), 1);
}
