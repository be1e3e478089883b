//! Fuzz targets for the messages of remote sessions.

use bytes::Bytes;
use holdfast_meta_client::locks::{Lock, LockChange, LockClass, LockMode, LockOwner};
use holdfast_meta_client::remote::wire::{
    Answer, Caching, Call, Callback, DelegatedLocks, ExtentPage, LeaseRequest, LockReport, LockUpdate, MetaReply, MetaRequest, Notice,
    Opened, Polled, Recalls, Relayed, Renewal, Report, Sequence, SessionKey, SessionService, Update, WriteLimits, WriteUpdate,
};
use holdfast_meta_client::{Guess, Hint, MetaResult, Recall, Use};
use holdfast_objstore_proto::cluster::TokenId;
use holdfast_objstore_proto::meta::{Command, Extent, MapPage, MappedExtent, PageRecords};
use holdfast_objstore_proto::{InodeId, OsdId, StripeId, StripeMeta};
use holdfast_objstore_rpc::{Caller, Peer};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::sync::Arc;

const INO: InodeId = InodeId(9);

fn encode(value: &impl Serialize) -> Vec<u8> {
    postcard::to_vec(value).expect("messages encode")
}

fn round_trip<T: Serialize + DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    let encoded = encode(&postcard::from_bytes::<T>(bytes).ok()?);
    let again: T = postcard::from_bytes(&encoded).expect("an encoded message decodes");
    assert_eq!(encode(&again), encoded);
    Some(again)
}

pub fn requests() -> Vec<Vec<u8>> {
    let key = SessionKey::default();
    let notices = vec![Notice::Reclaim { ino: INO, stamp: 4, using: Use::Write }, Notice::Open(INO), Notice::Reclaimed { stamp_max: 4 }];
    let lock = Lock::whole_file(LockOwner { ino: INO, class: LockClass::Record, id: 3 }, LockMode::Shared);
    let locks = LockUpdate { reclaimed: vec![lock], changes: vec![LockChange::Lower(lock), LockChange::Closing(lock.owner)] };

    let writes = WriteUpdate { files: Some(vec![INO]), received: vec![INO] };
    let waiting = vec![(lock, std::time::Duration::from_millis(1500))];
    let report = LockReport { ino: INO, held: vec![lock], waiting, closing: vec![lock.owner], is_returned: true };
    let delegated_locks = DelegatedLocks { accepts_more: true, reports: vec![report] };

    let call = Arc::new(Call::Submit(Box::new(Command::Unlink { dir: INO, name: "file".into() })));
    let guess = Call::Guess(Guess::Listings { dirs: vec![INO], entries_max: 100 });
    let relayed = Relayed { service: SessionService::Meta, timeout_ms: 2000, origin: Some(Peer::Client(TokenId(1))) };

    vec![
        encode(&LeaseRequest::Open { client: "mount".into(), nonce: 7, caching: Caching::Bucket("home".into()) }),
        encode(&LeaseRequest::Update(
            key,
            Update {
                number: 1,
                notices,
                reserved_bytes: 1 << 20,
                locks,
                writes,
                delegated_locks,
                presence: holdfast_meta_client::remote::wire::Presence { may_linger: true, resumes: 2 },
                inline_wanted: 65_536,
                is_refused: true,
                awaits_space: true,
            },
        )),
        encode(&LeaseRequest::Report(
            key,
            Report { host: "laptop".into(), rate: Default::default(), missing_osds: vec![OsdId(3)], busiest: busiest() },
        )),
        encode(&MetaRequest { key, wait_ms: 1000, sequence: None, call: Arc::new(Call::ReportWaitingNames(Box::new(waiting_names()))) }),
        encode(&MetaRequest { key, wait_ms: 1000, sequence: Some(Sequence { seq: 3, acked: 1, after: 2 }), call }),
        encode(&MetaRequest { key, wait_ms: 1000, sequence: None, call: Arc::new(guess) }),
        encode(&relayed),
        encode(&(relayed, &*Caller::local())),
    ]
}

fn waiting_names() -> holdfast_meta_client::WaitingNames {
    let names = [("new".into(), Some((INO, holdfast_objstore_proto::meta::Kind::File))), ("removed".into(), None)].into();
    holdfast_meta_client::WaitingNames { dir: INO, stamp: 4, number: 2, names, mtime: 1, ctime: 1 }
}

pub fn request(bytes: &[u8]) {
    round_trip::<LeaseRequest>(bytes);
    round_trip::<MetaRequest>(bytes);
    round_trip::<Relayed>(bytes);
    round_trip::<(Relayed, Caller)>(bytes);
}

pub fn replies() -> Vec<Vec<u8>> {
    let stripe = Arc::new(StripeMeta::bare(StripeId::default(), 4));
    let stored = Arc::new(StripeMeta { osds: [OsdId(1)].into_iter().collect(), ..StripeMeta::bare(StripeId::default(), 4) });
    let page = MapPage { end: 8, extents: vec![Extent { offset: 1, len: 3, stripe: stored.id, stripe_offset: 1 }], records: vec![stored] };
    let extent = MappedExtent { offset: 5, len: 3, stripe, stripe_offset: 1, inline: Some(Bytes::from_static(b"data")) };
    vec![
        encode(&MetaReply::Ok((Answer::Extents(ExtentPage::new(8, vec![extent], 0..8)), WriteLimits::default()))),
        encode(&MetaReply::Ok((Answer::MapPage(page), WriteLimits::default()))),
        encode(&MetaResult::Ok(Renewal { stale: vec![INO], delegated_locks: vec![INO], ..Renewal::default() })),
        encode(&MetaResult::<Recalls>::Ok(vec![(2, Callback::ReportLocks { ticket: 1, recalled: Some(INO) })])),
        encode(&MetaResult::<Recalls>::Ok(vec![(4, Callback::FilesRead(vec![(INO, 7)]))])),
        encode(&MetaResult::<Recalls>::Ok(vec![(3, Callback::Hint(Hint { holds: vec![(INO, 4)], keeps_read: true }))])),
        encode(&MetaResult::<Recalls>::Ok(vec![(1, Callback::Recall(Recall { ino: INO, stamp: 4, name: Some("file".into()) }))])),
    ]
}

pub fn reply(bytes: &[u8]) {
    round_trip::<MetaResult<Opened>>(bytes);
    round_trip::<MetaResult<Renewal>>(bytes);
    round_trip::<MetaResult<Polled>>(bytes);
    if let Some(Ok((Answer::MapPage(page), _))) = round_trip::<MetaReply>(bytes) {
        for (range, extents) in PageRecords::default().resolve(&(2..100), page).unwrap_or_default() {
            assert!(2 <= range.start && range.end <= 100);
            for extent in extents {
                assert!(range.start <= extent.offset && extent.offset + u64::from(extent.len) <= range.end);
                assert!(extent.stripe_offset + extent.len <= extent.stripe.len);
            }
        }
    }
    if let Some(Ok((Answer::Extents(page), _))) = round_trip::<MetaReply>(bytes) {
        for extent in page.decode().unwrap_or_default() {
            assert!(extent.inline.is_none_or(|data| (extent.stripe_offset + extent.len) as usize <= data.len()));
        }
    }
}

fn busiest() -> holdfast_meta_client::Appended<holdfast_meta_client::Busiest> {
    let (bucket, load) = (holdfast_objstore_proto::meta::Name::from_static(b"lab"), holdfast_objstore_base::load::Load::REQUEST);
    let callers = vec![((holdfast_meta_client::Consumer::Key("backup".into()), bucket.clone()), load)];
    holdfast_meta_client::Appended(holdfast_meta_client::Busiest { callers, buckets: vec![(bucket, load)] })
}
