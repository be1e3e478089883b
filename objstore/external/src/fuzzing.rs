//! Fuzz targets for objects, keys, the marker, error documents and the store's address.

use crate::bucket::region_in;
use crate::format::{Decoder, HEADER_BYTES, Stripe, decode_header, encode};
use crate::identity::{decode_marker, encode_marker};
use crate::{Location, parse_endpoint};
use holdfast_objstore_base::fuzzing::Target;
use holdfast_objstore_client::external::{Locator, ObjectId};
use holdfast_objstore_proto::StripeId;

pub const TARGETS: &[Target] =
    &[Target { name: "store_object", samples: objects, body: object }, Target { name: "store_text", samples: texts, body: text }];

const OBJECT: ObjectId = ObjectId { first: StripeId { incarnation: 1, group: 0, counter: 7 }, tag: 9, shared: true };

fn root() -> Location {
    Location { bucket: "bucket".into(), prefix: String::new() }
}

fn objects() -> Vec<Vec<u8>> {
    vec![encode(OBJECT, &[Stripe { id: OBJECT.first, len: 5, data: vec!["hello".into()] }]).concat()]
}

fn object(bytes: &[u8]) {
    let (header, body) = bytes.split_at(bytes.len().min(HEADER_BYTES as usize));
    let _ = decode_header(OBJECT, header);
    let mut decoder = Decoder::new(&Locator { object: OBJECT, offset: 0 }.record(OBJECT.first, 5), 1..4);
    body.chunks(3).for_each(|chunk| decoder.push(chunk));
    assert!(decoder.finish().is_none_or(|data| data == body[1..4]));
}

fn texts() -> Vec<Vec<u8>> {
    let error = "<Error><Region>garage</Region></Error>";
    vec![error.into(), "s3://bucket/a/b".into(), "http://127.0.0.1:9100".into(), root().key(OBJECT).into(), encode_marker(7).into()]
}

fn text(bytes: &[u8]) {
    let _ = decode_marker("", bytes);
    assert!(region_in(bytes).is_none_or(|region| !region.contains(['/', '\n'])));
    let text = String::from_utf8_lossy(bytes);
    let _ = root().parse_key(&text);
    if let Ok(location) = text.parse::<Location>() {
        assert_eq!(location.parse_key(&location.key(OBJECT)), Some(OBJECT));
        assert_eq!(location.to_string().parse(), Ok(location));
    }
    if let Ok(endpoint) = parse_endpoint(&text) {
        assert_eq!(parse_endpoint(&endpoint), Ok(endpoint));
    }
}
