//! The policy language: what is refused, and what each element means.

use super::Verdict::{AllowsEveryone, AllowsKey, Denies, Silent};
use super::context::{self, Context};
use super::pattern::{Pattern, Syntax};
use super::{Action, Policy, Sender, Verdict};
use serde_json::{Value, json};

const ANONYMOUS: Sender = Sender { access_key: None, is_root: false };
const ALICE: Sender = Sender { access_key: Some("ALICE"), is_root: false };
const ROOT: Sender = Sender { access_key: Some("ROOT"), is_root: true };

/// A public read of all objects, with some elements replaced. `null` removes one.
fn statement(changes: Value) -> Value {
    let mut statement = json!({"Effect": "Allow", "Principal": "*", "Action": "s3:GetObject", "Resource": "arn:aws:s3:::box/*"});
    let members = statement.as_object_mut().unwrap();
    members.extend(changes.as_object().unwrap().clone());
    members.retain(|_, value| !value.is_null());
    statement
}

fn policy(changes: &[Value]) -> Result<Policy, String> {
    let statements: Vec<Value> = changes.iter().cloned().map(statement).collect();
    Policy::parse(&json!({"Version": "2012-10-17", "Statement": statements}).to_string(), "box")
}

fn facts(values: &[(&'static str, &str)]) -> Context {
    let mut facts = Context::default();
    values.iter().for_each(|(key, value)| facts.add(*key, *value));
    facts
}

fn read(changes: &[Value], sender: Sender, resource: &str) -> Verdict {
    let name: Vec<_> = sender.access_key.map(|id| (context::USER_NAME, id)).into_iter().collect();
    policy(changes).unwrap().evaluate(sender, Action::GetObject, resource, &facts(&name))
}

#[test]
fn whatever_cannot_be_evaluated_is_refused() {
    for (changes, reason) in [
        (json!({"Effect": "allow"}), "Effect"),
        (json!({"Conditions": {}}), "Conditions"),
        (json!({"Principal": null}), "Principal"),
        (json!({"Principal": {"Service": "logging.s3.amazonaws.com"}}), "only kind"),
        (json!({"Principal": {"AWS": "arn:aws:iam::1:role/admin"}}), "role/admin"),
        (json!({"Principal": {"AWS": "arn:aws:iam::1:user/*"}}), "user/*"),
        (json!({"Principal": {"AWS": []}}), "empty"),
        (json!({"Principal": null, "NotPrincipal": {"AWS": "ALICE"}}), "needs the effect Deny"),
        (json!({"NotAction": "s3:PutObject"}), "either Action or NotAction"),
        (json!({"Action": "s3:GetObjects"}), "GetObjects"),
        (json!({"Action": "iam:*"}), "iam:*"),
        (json!({"Resource": "arn:aws:s3:::other/*"}), "other"),
        (json!({"Resource": "box/*"}), "arn:aws:s3:::box"),
        (json!({"Resource": "arn:aws:s3:::box/${aws:PrincipalTag/team}/*"}), "PrincipalTag"),
        (json!({"Resource": "arn:aws:s3:::box/${aws:username"}), "without an end"),
        (json!({"Resource": format!("arn:aws:s3:::box/*{}", "a".repeat(2049))}), "2048"),
        (json!({"Sid": "x".repeat(20 << 10)}), "20480"),
        (json!({"Effect": "Deny", "Resource": "arn:aws:s3:::box"}), "no action applies"),
        (json!({"Effect": "Deny", "Action": "s3:ListBucket"}), "no action applies"),
        (json!({"Action": "s3:*", "Condition": {"StringEquals": {"s3:ExistingObjectTag/a": "b"}}}), "s3:PutObject"),
        (json!({"Condition": {"StringEquals": {"aws:SourceVpc": "v"}}}), "SourceVpc"),
        (json!({"Condition": {"StringSimilar": {"s3:prefix": "v"}}}), "StringSimilar"),
        (json!({"Condition": {"ForSome:StringLike": {"s3:prefix": "v"}}}), "ForSome"),
        (json!({"Condition": {"NullIfExists": {"s3:prefix": true}}}), "NullIfExists"),
        (json!({"Condition": {"StringEquals": {}}}), "names no key"),
        (json!({"Condition": {"StringEquals": {"aws:SourceIp": "10.0.0.0/8"}}}), "does not fit"),
        (json!({"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/33"}}}), "/33"),
        (json!({"Condition": {"Bool": {"aws:SecureTransport": "no"}}}), "true or false"),
        (json!({"Condition": {"NumericEquals": {"s3:max-keys": "NaN"}}}), "number"),
        (json!({"Condition": {"DateLessThan": {"aws:CurrentTime": "tomorrow"}}}), "date"),
        (json!({"Condition": {"StringEquals": {"s3:prefix": [["a"]]}}}), "nesting"),
    ] {
        let error = policy(std::slice::from_ref(&changes)).unwrap_err();
        assert!(error.contains(reason), "{changes}: {error}");
    }

    let twice = r#"{"Statement": {"Effect": "Deny", "Principal": "*", "Action": "*", "Resource": "*", "Effect": "Allow"}}"#;
    let unversioned = json!({"Statement": statement(json!({"Resource": "arn:aws:s3:::box/${aws:username}"}))}).to_string();
    for (text, reason) in [(twice, "twice"), (&unversioned, "2012-10-17"), ("{}", "no Statement"), ("{} x", "JSON"), ("[]", "object")] {
        assert!(Policy::parse(text, "box").unwrap_err().contains(reason), "{text}");
    }
}

#[test]
fn a_deny_wins_in_any_order() {
    let deny = json!({"Effect": "Deny", "Resource": "arn:aws:s3:::box/secret/*"});
    let named = json!({"Principal": {"AWS": ["BOB", "arn:aws:iam:::user/ALICE"]}});
    for statements in [[deny.clone(), named.clone(), json!({})], [json!({}), named, deny]] {
        assert_eq!([ALICE, ANONYMOUS].map(|sender| read(&statements, sender, "box/secret/a")), [Denies; 2]);
        assert_eq!([ALICE, ANONYMOUS].map(|sender| read(&statements, sender, "box/secret")), [AllowsKey, AllowsEveryone]);
    }
    assert_eq!(Policy::deny_all().evaluate(ROOT, Action::ListBucket, "box", &Context::default()), Denies);
}

#[test]
fn principals_match_their_senders() {
    let account = json!({"AWS": "arn:aws:iam::123456789012:root"});
    for (changes, verdicts) in [
        (json!({"Principal": {"AWS": "ALICE"}}), [Silent, AllowsKey, Silent]),
        (json!({"Principal": account}), [Silent, Silent, AllowsKey]),
        (json!({"Effect": "Deny", "Principal": account}), [Silent, Denies, Denies]),
        (json!({"Effect": "Deny", "Principal": null, "NotPrincipal": account}), [Denies, Denies, Silent]),
        (json!({"Effect": "Deny", "Principal": null, "NotPrincipal": {"AWS": "ALICE"}}), [Denies, Silent, Denies]),
        (json!({"Resource": "arn:aws:s3:::box/${aws:username}/*"}), [Silent, AllowsEveryone, Silent]),
        (json!({"Effect": "Deny", "Resource": null, "NotResource": "arn:aws:s3:::box/${aws:username}/*"}), [Denies, Silent, Denies]),
    ] {
        let statements = [changes];
        assert_eq!([ANONYMOUS, ALICE, ROOT].map(|sender| read(&statements, sender, "box/ALICE/a")), verdicts, "{statements:?}");
    }
}

#[test]
fn a_deny_covers_versions_and_an_allow_does_not() {
    let verdict = |changes, action| policy(&[changes]).unwrap().evaluate(ALICE, action, "box/a", &Context::default());
    let version = Action::GetObject.with_version(Some("null"));
    assert_eq!((version, Action::GetObject.with_version(Some(""))), (Action::GetObjectVersion, Action::GetObject));
    assert_eq!((verdict(json!({}), version), verdict(json!({"Effect": "Deny"}), version)), (Silent, Denies));
    assert_eq!(verdict(json!({"Effect": "Deny", "Action": "s3:DeleteObjectVersion"}), Action::DeleteObject), Silent);
    assert_eq!(verdict(json!({"Action": "S3:get*VERSION"}), version), AllowsEveryone);
    let spared = json!({"Effect": "Deny", "Action": null, "NotAction": "s3:GetObjectVersion"});
    assert_eq!((verdict(spared.clone(), version), verdict(spared, Action::GetObject)), (Silent, Denies));
    let others = json!({"Action": null, "NotAction": "s3:Get*"});
    assert_eq!((verdict(others.clone(), version), verdict(others, Action::PutObjectRetention)), (Silent, AllowsEveryone));
}

#[test]
fn operators_follow_the_tables_of_iam() {
    let (arn, ip, tags, time) = (context::PRINCIPAL_ARN, context::SOURCE_IP, context::REQUEST_TAG_KEYS, context::CURRENT_TIME);
    // The values of a request that pass, values that fail, and the result without a value.
    for (operator, key, listed, pass, fail, if_absent) in [
        ("StringEquals", context::PREFIX, json!(["a*", ""]), vec![""], vec!["ab"], false),
        ("StringNotEquals", context::PREFIX, json!(["a", "b"]), vec!["A"], vec!["b"], true),
        ("StringEqualsIgnoreCase", context::PREFIX, json!("Ü"), vec!["ü"], vec!["u"], false),
        ("StringLikeIfExists", context::REFERER, json!("http://?/*${*}"), vec!["http://ü/a*"], vec!["http://a/a"], true),
        ("StringNotLike", context::COPY_SOURCE, json!("/box/a*"), vec!["box/b"], vec!["box/ab"], true),
        ("ForAllValues:StringEquals", tags, json!(["a", "b"]), vec!["a", "b"], vec!["a", "c"], true),
        ("ForAnyValue:StringEquals", tags, json!(["a", "b"]), vec!["c", "b"], vec!["c", "d"], false),
        ("ForAllValues:StringNotEquals", tags, json!(["a", "b"]), vec!["c", "d"], vec!["c", "a"], true),
        ("ForAnyValue:StringNotEquals", tags, json!(["a", "b"]), vec!["a", "c"], vec!["a", "b"], false),
        ("NumericLessThanEquals", context::MAX_KEYS, json!(10), vec!["10"], vec!["11"], false),
        ("NumericNotEquals", context::MAX_KEYS, json!("10"), vec!["9"], vec!["10"], true),
        ("DateGreaterThan", time, json!("1970-01-02"), vec!["86401"], vec!["86400"], false),
        ("DateLessThan", context::RETAIN_UNTIL, json!(3600), vec!["1970-01-01T01:59:59+01:00"], vec!["1970-01-01T01:00:00.5Z"], false),
        ("NumericLessThan", context::TLS_VERSION, json!(1.3), vec!["1.2"], vec!["1.3"], false),
        ("ArnEquals", arn, json!("arn:aws:iam::123456789012:user/A*"), vec!["arn:aws:iam:::user/AB"], vec!["arn:aws:iam:::root"], false),
        ("ArnNotLike", arn, json!("arn:aws:iam::*:root"), vec!["arn:aws:iam:::user/root"], vec!["arn:aws:iam:::root"], true),
        ("Bool", context::SECURE_TRANSPORT, json!(false), vec!["false"], vec!["true"], false),
        ("IpAddress", ip, json!(["10.1.0.0/15", "::1"]), vec!["10.0.255.1"], vec!["10.2.0.0"], false),
        ("IpAddress", ip, json!("0.0.0.0/0"), vec!["255.0.0.1"], vec!["::1"], false),
        ("NotIpAddress", ip, json!(["fd00::/8", "10.0.0.1"]), vec!["10.0.0.2"], vec!["fdff::1"], true),
        ("Null", context::ACL, json!("false"), vec![""], vec![], false),
    ] {
        let policy = policy(&[json!({"Condition": {operator: {key.to_uppercase(): listed}}})]).unwrap();

        let holds = |values: &[&str]| {
            let facts = facts(&values.iter().map(|value| (key, *value)).collect::<Vec<_>>());
            policy.evaluate(ALICE, Action::GetObject, "box/a", &facts) != Silent
        };
        assert_eq!((holds(&pass), holds(&fail), holds(&[])), (true, false, if_absent), "{operator}");
    }
}

#[test]
fn dates_are_read_in_the_forms_of_iso_8601() {
    for date in [
        "1970-01-02",
        "1970-01-02T01:00:00+01:00",
        "1970-01-02T00:00:00+0000",
        "1970-01-01T22:30:00.000-0130",
        "1970-01-02T01:00:00+01",
        "1970-01-02T00:00Z",
        "1970-01-02T00:00:00",
        "19700102T000000Z",
    ] {
        assert_eq!(super::seconds(date), Some(86_400.0), "{date}");
        assert!(policy(&[json!({"Condition": {"DateLessThan": {"aws:CurrentTime": date}}})]).is_ok(), "{date}");
    }
    assert_eq!(["1970-01-02T00:00:00+2", "1970-13-01T00:00Z", "ü", ""].map(super::seconds), [None; 4]);
}

#[test]
fn white_space_between_tokens_does_not_count() {
    let document = json!({"Statement": statement(json!({"Sid": "a \" b \\", "Resource": "arn:aws:s3:::box/a b"}))});
    let indented = serde_json::to_string_pretty(&document).unwrap().replace('\n', &format!("\r\n{}", "\t ".repeat(4000)));
    assert!(Policy::parse(&indented, "box").is_ok());
    assert_eq!(super::stored_text(&indented), document.to_string());
}

#[test]
fn an_overlong_value_counts_against_the_request() {
    let facts = facts(&[(context::USER_AGENT, &"a".repeat(4097))]);
    for (effect, pattern, verdict) in [("Allow", "a*", Silent), ("Deny", "b*", Denies)] {
        let policy = policy(&[json!({"Effect": effect, "Condition": {"StringLike": {"aws:UserAgent": pattern}}})]).unwrap();
        assert_eq!(policy.evaluate(ALICE, Action::GetObject, "box/a", &facts), verdict);
    }
}

#[test]
fn only_fixed_senders_make_a_policy_private() {
    for (condition, is_public) in [
        (json!({}), true),
        (json!({"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "fd00::/32"]}}), false),
        (json!({"IpAddress": {"aws:SourceIp": ["10.0.0.0/8", "0.0.0.0/1"]}}), true),
        (json!({"NotIpAddress": {"aws:SourceIp": "10.0.0.1"}}), true),
        (json!({"StringEquals": {"aws:userid": "ALICE"}}), false),
        (json!({"StringEquals": {"aws:userid": "anonymous"}}), true),
        (json!({"StringEqualsIfExists": {"aws:username": "ALICE"}}), true),
        (json!({"ForAllValues:StringEquals": {"aws:username": "ALICE"}}), true),
        (json!({"StringLike": {"aws:userid": "A*"}}), true),
        (json!({"ArnEquals": {"aws:PrincipalArn": "arn:aws:iam::1:user/ALICE"}}), false),
        (json!({"ArnLike": {"aws:PrincipalArn": "arn:aws:iam::1:user/*"}}), true),
        (json!({"StringEquals": {"aws:Referer": "secret"}}), true),
    ] {
        assert_eq!(policy(&[json!({"Condition": condition})]).unwrap().is_public(), is_public, "{condition}");
    }
    assert!(!policy(&[json!({"Principal": {"AWS": "ALICE"}}), json!({"Effect": "Deny"})]).unwrap().is_public());
}

#[test]
fn wildcards_agree_with_their_definition() {
    fn defined(pattern: &[char], text: &[char]) -> bool {
        match pattern {
            [] => text.is_empty(),
            ['*', rest @ ..] => (0..=text.len()).any(|skipped| defined(rest, &text[skipped..])),
            [first, rest @ ..] => text.first().is_some_and(|found| *first == '?' || first == found) && defined(rest, &text[1..]),
        }
    }
    let words = |letters: &'static [char]| {
        let base = letters.len();
        (0..=4)
            .flat_map(move |n| (0..base.pow(n)).map(move |word| (0..n).map(|at| letters[word / base.pow(at) % base]).collect::<Vec<_>>()))
    };
    for letters in words(&['a', 'ü', '*', '?']) {
        let pattern = Pattern::parse(&String::from_iter(&letters), Syntax { wildcards: true, ..Syntax::default() }).unwrap();
        for text in words(&['a', 'ü']) {
            assert_eq!(pattern.matches(&String::from_iter(&text), &Context::default()), defined(&letters, &text), "{letters:?} {text:?}");
        }
    }
}

#[test]
fn a_policy_follows_a_rename_unless_a_wildcard_no_longer_matches() {
    let policy =
        |resources: &str| format!(r#"{{"Statement":{{"Effect":"Deny","Principal":"*","Action":"s3:*","Resource":[{resources}]}}}}"#);
    let old = policy(r#""arn:aws:s3:::old","arn:aws:s3:::old/old/*","arn:aws:s3:::*""#);
    assert_eq!(super::renamed_policy(&old, "old", "new"), Ok(policy(r#""arn:aws:s3:::new","arn:aws:s3:::new/old/*","arn:aws:s3:::*""#)));
    let wild = policy(r#""arn:aws:s3:::old*""#);
    assert_eq!(super::renamed_policy(&wild, "old", "older"), Ok(wild.clone()));
    assert!(super::renamed_policy(&wild, "old", "new").is_err());
    assert_eq!(crate::settings::Setting::Policy.attribute(), holdfast_objstore_proto::meta::XATTR_BUCKET_POLICY);
}
