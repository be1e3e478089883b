//! The text forms of this crate, for fuzzing.

use crate::meta::{Acl, RestoreTarget, UserReply, UserRequest, VersionRestore};
use crate::meta::{SizeCursor, SizeReply, SizeRequest};
use crate::scope::{SCOPE_BUCKETS_MAX, Scope};
use crate::{BucketId, Code, Codec, StripeId};
use holdfast_objstore_base::fuzzing::Target;

pub const TARGETS: &[Target] = &[
    Target { name: "posix_acl", samples: acls, body: acl },
    Target { name: "codes", samples, body },
    Target { name: "token_scope", samples: scopes, body: scope },
    Target { name: "user_versions", samples: user_messages, body: user_message },
];

fn samples() -> Vec<Vec<u8>> {
    ["4+2", "1+0", "16+4"].map(|t| t.as_bytes().to_vec()).to_vec()
}

fn body(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes)
        && let Ok(code) = text.parse::<Code>()
    {
        assert_eq!(code.to_string().parse(), Ok(code));
        let _ = (0..=30).map(|up| code.narrowed(up)).filter(|c| c.is_some_and(|c| c.n() > 30)).count();
    }
    if let Some(first) = bytes.first()
        && let Some(codec) = Codec::from_u8(*first)
    {
        assert_eq!(codec as u8, *first);
    }
    if let Some(id) = bytes.first_chunk::<16>() {
        assert_eq!(StripeId::from_bytes(*id).to_bytes(), *id);
    }
}

fn scopes() -> Vec<Vec<u8>> {
    let listed = Scope { buckets: Some([(BucketId(1), "home".into()), (BucketId(3), "shared".into())].into()), read_only: false };
    [listed, Scope { buckets: None, read_only: true }].map(|scope| postcard::to_vec(&scope).expect("a scope encodes")).to_vec()
}

fn scope(bytes: &[u8]) {
    let Some(scope) = postcard::from_bytes::<Scope>(bytes).ok().filter(|scope| scope.validate().is_ok()) else { return };
    assert_ne!(scope.lists(BucketId(0)), Some(true));
    assert!(scope.bucket_names().is_none_or(|names| (1..=SCOPE_BUCKETS_MAX).contains(&names.len())));
    assert_eq!(scope.to_string().starts_with("ro:"), scope.read_only);
    assert_eq!(postcard::from_bytes(&postcard::to_vec(&scope).expect("a scope encodes")), Ok(scope));
}

fn acls() -> Vec<Vec<u8>> {
    vec![b"\x02\0\0\0\x01\0\x07\0....\x02\0\x06\0\x07\0\0\0\x04\0\0\0....\x10\0\x07\0....\x20\0\0\0....".to_vec()]
}

fn acl(bytes: &[u8]) {
    if let Some(acl) = Acl::parse(bytes) {
        assert_eq!(acl.encode_with_mode(acl.mode()), bytes);
        assert_eq!(Acl::parse(&acl.encode_with_mode(0o4751)).map(|changed| changed.mode()), Some(0o751));
    }
}

fn user_messages() -> Vec<Vec<u8>> {
    let restore = Some(VersionRestore { target: RestoreTarget::At(5), overwrites: true, is_dry_run: false });
    vec![
        UserRequest { path: "a/b".into(), restore }.encode(),
        UserReply::Failed("no".into()).encode(),
        SizeRequest { path: "a/b".into(), depth: 2, by_owner: true }.encode(),
        SizeCursor::Tree { path: "a".into(), cookies: vec![3, 7] }.encode(),
        SizeReply::Page { page: Default::default(), is_last: true }.encode(),
    ]
}

fn user_message(bytes: &[u8]) {
    if let Some(request) = UserRequest::decode(bytes) {
        assert_eq!(UserRequest::decode(&request.encode()), Some(request));
    }
    if let Some(reply) = UserReply::decode(bytes) {
        assert_eq!(UserReply::decode(&reply.encode()), Some(reply));
    }
    if let Some(request) = SizeRequest::decode(bytes) {
        assert_eq!(SizeRequest::decode(&request.encode()), Some(request));
    }
    if let Some(cursor) = SizeCursor::decode(bytes) {
        assert_eq!(SizeCursor::decode(&cursor.encode()), Some(cursor));
    }
    if let Some(reply) = SizeReply::decode(bytes) {
        assert_eq!(SizeReply::decode(&reply.encode()), Some(reply));
    }
}
