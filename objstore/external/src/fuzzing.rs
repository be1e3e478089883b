//! Fuzz targets for objects, keys, the marker, error documents and the store's address.

use crate::bucket::region_in;
use crate::cipher::DataKey;
use crate::format::{Decoder, Format, Stripe};
use crate::identity::Marker;
use crate::{Location, WrappingKey, parse_endpoint, recovery};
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
    vec![Format::Plain.encode(OBJECT, &[Stripe { id: OBJECT.first, len: 5, data: vec!["hello".into()] }]).concat()]
}

fn object(bytes: &[u8]) {
    for format in [Format::Plain, Format::Encrypted(DataKey::generate())] {
        assert!(recovery::open(&format, "a", bytes.to_vec()).is_none() || !format.is_encrypted());
        let sealed = recovery::seal(&format, "a", bytes.to_vec());
        assert_eq!(["a", "b"].map(|name| recovery::open(&format, name, sealed.clone())), [Some(bytes.to_vec()), None]);
        let (header, body) = bytes.split_at(bytes.len().min(format.header_bytes() as usize));
        assert!(format.decode_header(OBJECT, header).is_none() || !format.is_encrypted());
        let mut decoder = Decoder::new(&format, &Locator { object: OBJECT, offset: 0 }.record(OBJECT.first, 5), 1..4);
        body.chunks(3).for_each(|chunk| decoder.push(chunk));
        assert!(decoder.finish().is_none_or(|data| !format.is_encrypted() && data == body[1..4]));
    }
}

fn texts() -> Vec<Vec<u8>> {
    let error = "<Error><Region>garage</Region></Error>";
    let texts = [error.into(), "s3://bucket/a/b".into(), "http://127.0.0.1:9100".into(), root().key(OBJECT).into(), "0f".repeat(32).into()];
    texts.into_iter().chain([None, Some(vec![7; 60])].map(|wrapped_key| Marker { cluster: 7, wrapped_key }.encode().to_vec())).collect()
}

fn text(bytes: &[u8]) {
    if let Ok(marker) = Marker::decode("", bytes) {
        let key = WrappingKey::parse(&"0f".repeat(32)).expect("64 hex digits");
        assert!(marker.wrapped_key.iter().all(|wrapped| key.open(wrapped, marker.cluster).is_none()));
        assert_eq!(Marker::decode("", &marker.encode()).ok(), Some(marker));
    }
    assert!(region_in(bytes).is_none_or(|region| !region.contains(['/', '\n'])));
    let text = String::from_utf8_lossy(bytes);
    let _ = (root().parse_key(&text), WrappingKey::parse(&text));
    if let Ok(location) = text.parse::<Location>() {
        assert_eq!(location.parse_key(&location.key(OBJECT)), Some(OBJECT));
        assert_eq!(location.to_string().parse(), Ok(location));
    }
    if let Ok(endpoint) = parse_endpoint(&text) {
        assert_eq!(parse_endpoint(&endpoint), Ok(endpoint));
    }
}
