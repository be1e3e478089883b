//! The service's decoders, for fuzzing: commands and replies in the log, the superblock.

mod sessions;

use crate::state::{decode, encode_reply, encode_request};
use crate::{image, replication_wire as wire, superblock};
use bytes::Bytes;
use holdfast_objstore_base::checksum::crc32c;
use holdfast_objstore_base::fuzzing::Target;
use holdfast_objstore_proto::meta::{Command, MetaError, ObjectInfo, Reply, Request};
use holdfast_objstore_proto::replication::{Patch, PointId, Position};
use holdfast_objstore_proto::{BucketId, InodeId, SessionEpoch, SessionId};

pub const TARGETS: &[Target] = &[
    Target { name: "meta_request", samples: requests, body: request },
    Target { name: "meta_reply", samples: replies, body: reply },
    Target { name: "session_request", samples: sessions::requests, body: sessions::request },
    Target { name: "session_reply", samples: sessions::replies, body: sessions::reply },
    Target { name: "meta_image", samples: image::samples, body: image::fuzz },
    Target { name: "meta_snapshot_root", samples: image::root_samples, body: image::fuzz_root },
    Target { name: "meta_superblock", samples: superblock::samples, body: superblock::fuzz },
    Target { name: "replica_message", samples: replica_messages, body: replica_message },
    Target { name: "clone_policy", samples: policies, body: clone_policy },
];

fn policies() -> Vec<Vec<u8>> {
    let statements = r#"[{"Effect":"Allow"},{"Effect":"Deny","Resource":["arn:aws:s3:::h*e/a","*"],"NotResource":"arn:aws:s3:::home"}]"#;
    vec![format!(r#"{{"Version":"2012-10-17","Statement":{statements}}}"#).into()]
}

/// A clone of a clone loses no further statement.
fn clone_policy(bytes: &[u8]) {
    if let Some(policy) = crate::policy_of_clone(bytes, "copy") {
        assert!(crate::policy_of_clone(&policy, "other").is_some());
    }
}

fn requests() -> Vec<Vec<u8>> {
    let info = ObjectInfo { headers: vec![("content-type".into(), "text/plain".into())], ..ObjectInfo::default() };
    let commands = [
        Command::CreateUpload { bucket: BucketId(3), key: Bytes::from_static(b"key"), info },
        Command::Unlink { dir: InodeId(1), name: Bytes::from_static(b"f") },
        Command::Truncate { ino: InodeId(9), number: 3, size: 1 << 40, mtime: -1 },
    ];
    let of = |command| encode_request(&Request { session: SessionId(7), epoch: SessionEpoch(1), seq: 9, acked: 8, command, callers: None });
    commands.into_iter().map(|c| of(c).expect("encodes").to_vec()).collect()
}

fn request(bytes: &[u8]) {
    if let Ok(request) = decode::<Request>(bytes) {
        let again = encode_request(&request).expect("what was decoded encodes");
        assert_eq!(decode::<Request>(&again), Ok(request));
    }
}

fn replies() -> Vec<Vec<u8>> {
    let all = [Reply::Done, Reply::Unlinked { ino: InodeId(5), nlink: 2 }, Reply::Error(MetaError::KeyConflict("why".into()))];
    all.iter().map(|r| encode_reply(r).expect("encodes").to_vec()).collect()
}

fn reply(bytes: &[u8]) {
    if let Ok(reply) = decode::<Reply>(bytes) {
        let again = encode_reply(&reply).expect("what was decoded encodes");
        assert_eq!(decode::<Reply>(&again), Ok(reply));
    }
}

fn replica_messages() -> Vec<Vec<u8>> {
    let (point, position) = (PointId(1, 2), Position { path: vec!["a/".into(), "b".into()], version: 3, chunk: Some(4) });
    let wanted = wire::Wanted { ino: InodeId(5), chunk: 6, digest: Some([7; 32]) };
    vec![
        wire::encode(&wire::Request::Begin(wire::Begin { point, bases: vec![point], settings: None, needs_primary: true })),
        wire::encode(&wire::Request::Read(
            wire::Points { base: None, point },
            vec![wanted],
            holdfast_meta_client::Appended(vec![Some(InodeId(4))]),
        )),
        wire::encode(&wire::Reply::ReadShared(vec![Some(Patch::default())], vec![vec![0..1, 2..3]])),
        wire::encode(&wire::Reply::Read(vec![None, Some(Patch { holes: vec![0..1, 2..3], data: vec![4..5, 6..7] })])),
        wire::encode(&wire::Request::Inspect(vec![point])),
        wire::encode(&wire::Reply::Standing(wire::Standing {
            role: wire::SiteRole::Demoted,
            common: Some(point),
            has_changed: true,
            pinned: vec![point],
            contents: None,
            promotions: Default::default(),
        })),
        wire::encode(&wire::Reply::Survey(vec![(position, [8; 32])])),
    ]
}

/// The input is a request, or a reply without its checksum.
fn replica_message(bytes: &[u8]) {
    if let Ok(request) = wire::Request::decode(bytes) {
        assert_eq!(wire::Request::decode(&wire::encode(&request)), Ok(request));
    }
    if let Ok((reply, data)) = wire::Reply::decode(&[bytes, &crc32c(bytes).to_le_bytes()].concat().into()) {
        assert_eq!(wire::Reply::decode(&reply.encode(std::slice::from_ref(&data)).into()), Ok((reply, data)));
    }
}
