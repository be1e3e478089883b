//! The rights of tokens, over every method of the API.

use super::*;
use crate::admin::methods::{Method, PUBLISHED};
use crate::api;
use crate::node::call::{Call, Policy};
use holdfast_objstore_proto::cluster::{TokenEntry, TokenKind};
use holdfast_objstore_proto::scope::Scope;
use holdfast_objstore_proto::{BucketId, Code};
use serde_json::json;
use std::collections::BTreeSet;

/// The map has the tokens 1 (node), 2 (admin), 3 (k8s-a), 4 (k8s-a and web-a) and 5 (all buckets). Token 6 is revoked.
fn holder(prefix: Option<&str>, read_only: bool) -> Caller {
    let scoped = |names: Option<&[&str]>| {
        let buckets = names.map(|names| (1..).map(BucketId).zip(names.iter().map(|name| name.to_string())).collect());
        TokenKind::Scoped { scope: Arc::new(Scope { buckets, read_only: false }), expired: false }
    };

    let kinds = [
        TokenKind::Node,
        TokenKind::Admin(AdminRights::default()),
        scoped(Some(&["k8s-a"])),
        scoped(Some(&["k8s-a", "web-a"])),
        scoped(None),
    ];
    let entries = kinds.map(|kind| TokenEntry { kind, name: String::new(), created_ns: 0, expires_ns: None });
    let map = ClusterMap { tokens: (1..).map(TokenId).zip(entries).collect(), next_token: 7, ..ClusterMap::empty(Code::new(1, 0)) };
    let rights = AdminRights { prefix: prefix.map(String::from), read_only };

    Caller::Token(TokenHolder {
        id: TokenId(2),
        name: "test".into(),
        rights,
        is_mounts_only: false,
        replicated: None,
        copies_keys: false,
        address: [127, 0, 0, 1].into(),
        map: Arc::new(map),
    })
}

fn allows(caller: &Caller, mut request: impl Call) -> bool {
    caller.check(&request.admit().unwrap().need).is_ok()
}

/// How many of the rows a token with the prefix `k8s-` sees.
fn visible<R: Call>(list: &str, rows: serde_json::Value) -> usize {
    let mut reply = serde_json::from_value(json!({ list: rows })).unwrap();
    R::FILTER.unwrap()(&mut reply, "k8s-");
    json!(reply)[list].as_array().unwrap().len()
}

/// Each of the first four fields is absent, the number 1, or a bucket outside the prefix, a code, a path, a device class or a URL.
fn messages() -> Vec<Vec<u8>> {
    (1..=4u8).fold(vec![Vec::new()], |messages, field| {
        let text = |text: &str| [&[field << 3 | 2, text.len() as u8], text.as_bytes()].concat();
        let texts = ["web-a", "2+1", "/x", "ssd", "zstd", "http://127.0.0.1"].map(text);
        let values = [&[Vec::new(), vec![field << 3, 1]][..], &texts].concat();
        messages.iter().flat_map(|message| values.iter().map(move |value| [&message[..], value].concat())).collect()
    })
}

/// The names of the methods with a valid request that meets the condition.
fn methods_where(condition: impl Fn(Policy) -> bool) -> BTreeSet<&'static str> {
    // A link needs a lifetime, which is its fifth field.
    let messages = [messages(), vec![vec![5 << 3, 1]]].concat();
    let meets = |method: &&Method| messages.iter().filter_map(|message| (method.policy)(message).ok()).any(&condition);
    PUBLISHED.iter().filter(meets).map(|method| &method.path[api::SERVICE_PATH.len()..]).collect()
}

#[test]
fn a_full_token_has_every_method_except_those_that_lead_to_the_ca_key() {
    let (all, full) = (methods_where(|_| true), holder(None, false));
    assert_eq!(all.len(), PUBLISHED.len());
    let allowed = methods_where(|policy| full.check(&policy.need).is_ok());
    assert_eq!(
        Vec::from_iter(all.difference(&allowed).copied()),
        [
            "AddOsd",
            "CreateAdminToken",
            "CreateConsoleLink",
            "CreateMountsOnlyToken",
            "CreateNodeToken",
            "RenewRootSecret",
            "Replicate",
            "ReplicateBuckets",
            "ReplicateKeys"
        ]
    );
    assert_eq!(methods_where(|policy| Caller::Link([127, 0, 0, 1].into()).check(&policy.need).is_ok()), allowed);
    let elsewhere = api::ReplaceOsdRequest { osd: 1, path: Some("/x".into()), format: false };
    assert!(!allows(&full, elsewhere));
    assert!(!allows(&full, crate::node::status::GetClusterStatus {}));
}

#[test]
fn a_read_only_token_has_only_methods_that_read_and_every_other_method_is_logged() {
    let reads = |name: &&str| ["Get", "List", "Check", "Find", "Plan", "Diff"].iter().any(|verb| name.starts_with(verb));
    let reading: BTreeSet<_> = methods_where(|_| true).into_iter().filter(reads).collect();
    let reader = holder(None, true);
    assert_eq!(methods_where(|policy| reader.check(&policy.need).is_ok()), reading);
    let unlogged = methods_where(|policy| policy.change.is_none());
    assert_eq!(Vec::from_iter(unlogged.difference(&reading).copied()), ["ReadBackup", "Replicate", "ReplicateBuckets", "ReplicateKeys"]);
}

#[test]
fn outside_its_prefix_a_token_has_only_the_filtered_lists() {
    let caller = holder(Some("k8s-"), false);
    let allowed =
        methods_where(|policy| !matches!(policy.need, Need::List | Need::Revoke(TokenId(0))) && caller.check(&policy.need).is_ok());
    assert_eq!(allowed, BTreeSet::new());

    assert_eq!(["k8s", "k8s-a"].map(|name| visible::<api::ListBucketsRequest>("buckets", json!([{ "name": name }]))), [0, 1]);
    let rows = ["web", "k8s-a"].map(|bucket| json!([{ "bucket": bucket, "source": "k8s-a", "path": "k8s-a" }]));
    assert_eq!(rows.clone().map(|rows| visible::<api::ListBucketJobsRequest>("jobs", rows)), [0, 1]);
    assert_eq!(rows.map(|rows| visible::<api::ListQuotasRequest>("quotas", rows)), [0, 1]);
    assert_eq!(["web", "k8s-a"].map(|name| visible::<api::ListOwnerQuotaBucketsRequest>("buckets", json!([name]))), [0, 1]);
    let tokens = [json!(null), json!({ "prefix": "k8s-" }), json!({ "buckets": ["k8s-a", "web"] }), json!({ "buckets": ["k8s-a"] })];
    assert_eq!(tokens.map(|scope| visible::<api::ListTokensRequest>("tokens", json!([{ "scope": scope }]))), [0, 0, 0, 1]);
}

#[test]
fn a_prefix_token_creates_and_revokes_only_client_tokens_of_its_buckets() {
    let (caller, reader) = (holder(Some("k8s-"), false), holder(Some("k8s-"), true));
    let revocable = |caller| Vec::from_iter((0..9).filter(|id| allows(caller, api::RevokeTokenRequest { id: *id })));
    // Neither 0 nor 6 names a token, so revoking them changes nothing.
    assert_eq!((revocable(&caller), revocable(&reader)), (vec![0, 3, 6], vec![]));
    for (buckets, is_allowed) in
        [(Some(&["k8s-a", "k8s-b"][..]), true), (Some(&["k8s-a", "web-a"]), false), (Some(&[]), false), (None, false)]
    {
        let request = api::CreateClientTokenRequest { buckets: buckets.map(|names| names.iter().copied().collect()), ..Default::default() };
        assert_eq!(allows(&caller, request), is_allowed, "{buckets:?}");
    }
}

#[test]
fn a_prefix_token_changes_a_client_token_only_if_it_covers_both_lists() {
    let adding = |id, bucket: &str| api::SetTokenBucketsRequest { id, add: vec![bucket.into()], remove: Vec::new() };
    let changeable = |caller: Caller, bucket| Vec::from_iter((0..9).filter(|id| allows(&caller, adding(*id, bucket))));

    assert_eq!(changeable(holder(Some("k8s-"), false), "k8s-b"), [3]);
    assert!(changeable(holder(Some("k8s-"), false), "web-a").is_empty());
    assert!(changeable(holder(Some("k8s-"), true), "k8s-b").is_empty());

    let narrowing = api::SetTokenBucketsRequest { id: 4, add: Vec::new(), remove: vec!["web-a".into()] };
    assert!(!allows(&holder(Some("k8s-"), false), narrowing));
}

#[test]
fn a_mounts_only_token_has_only_the_methods_of_a_node_plugin() {
    let Caller::Token(token) = holder(Some("web-"), false) else { unreachable!() };
    let (caller, messages) = (Caller::Token(TokenHolder { is_mounts_only: true, ..token }), messages());
    let mut allowed = BTreeSet::new();
    for method in PUBLISHED {
        let mut policies = messages.iter().filter_map(|message| (method.policy)(message).ok());
        if policies.any(|policy| caller.check_call(method.path, &policy.need).is_ok()) {
            allowed.insert(&method.path[api::SERVICE_PATH.len()..]);
        }
    }
    // No message has the name of a mount's token, which CreateClientToken needs.
    assert_eq!(Vec::from_iter(allowed), ["GetBucket", "ListTokens", "RevokeToken"]);
}

#[test]
fn a_prefix_token_moves_no_data_across_its_border() {
    let caller = holder(Some("k8s-"), false);
    for (from, to, is_allowed) in [("k8s-a", "k8s-b", true), ("web-a", "k8s-b", false), ("k8s-a", "web-b", false)] {
        let clone = api::CloneBucketRequest { source: from.into(), name: to.into(), ..Default::default() };
        let rename = api::RenameBucketRequest { name: from.into(), new_name: to.into(), allow_keys: false };
        assert_eq!([allows(&caller, clone), allows(&caller, rename)], [is_allowed; 2]);
    }
}

#[test]
fn a_name_cannot_forge_a_line_of_the_audit_log() {
    let mut request = api::CreateSnapshotRequest { bucket: "a\naudit: x".into(), name: "\"\u{1b}[2J".into() };
    let change = request.admit().unwrap().change.unwrap();
    assert_eq!(change, r#"create the snapshot "\"\u{1b}[2J" of "a\naudit: x""#);
}

#[test]
fn a_replica_token_only_replicates_its_buckets() {
    let Caller::Token(token) = holder(None, true) else { unreachable!() };
    let caller = Caller::Token(TokenHolder { replicated: Some([("web-a".to_owned(), 1)].into()), ..token });
    assert_eq!(
        Vec::from_iter(methods_where(|policy| caller.check(&policy.need).is_ok())),
        ["Replicate", "ReplicateBuckets", "ReplicateKeys"]
    );
    assert!(!allows(&caller, api::ReplicateRequest { bucket: "web-ab".into(), message: Vec::new() }));
}
