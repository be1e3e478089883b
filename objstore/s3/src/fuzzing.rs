//! What this crate itself parses of a request, for fuzzing: the parser of HTTP, XML and signatures is s3s's.

use crate::conditions::{ReadConditions, WriteConditions};
use crate::cors;
use crate::http::client::Client;
use crate::http::form::{self, multipart, policy};
use crate::http::{address, chunked, query::Query, routes};
use crate::info::kept_headers;
use crate::ingest::Declared;
use crate::network::Network;
use crate::ops::{copy, get, list, part_number, upload_id, upload_text};
use crate::ownership::Ownership;
use crate::policy::{Action, Policy, Sender, Verdict, context};
use crate::refusals;
use crate::sums::{Sums, of_parts};
use crate::tags::Tags;
use crate::{lifecycle, lock, xml};
use futures::FutureExt;
use holdfast_objstore_base::fuzzing::Target;
use holdfast_objstore_proto::UploadId;
use hyper::HeaderMap;
use hyper::header::{HeaderName, HeaderValue};
use s3s::dto::{ETag, ETagCondition, Range};

pub const TARGETS: &[Target] = &[
    Target { name: "s3_chunk_framing", samples: bodies, body },
    Target { name: "s3_range", samples: ranges, body: range },
    Target { name: "s3_token", samples: tokens, body: token },
    Target { name: "s3_headers", samples: headers, body: header },
    Target { name: "s3_conditions", samples: conditions, body: condition },
    Target { name: "s3_query", samples: queries, body: query },
    Target { name: "s3_part_checksums", samples: part_sums, body: part_sum },
    Target { name: "s3_form", samples: forms, body: form },
    Target { name: "s3_policy", samples: policies, body: policy },
    Target { name: "s3_versions", samples: version_inputs, body: version_input },
    Target { name: "s3_settings", samples: settings, body: setting },
    Target { name: "s3_bucket_policy", samples: bucket_policies, body: bucket_policy },
    Target { name: "s3_folder_rights", samples: folders, body: folder_rights },
    Target { name: "s3_identity", samples: identities, body: identity },
    Target { name: "s3_events", samples: subscriptions, body: subscription },
    Target { name: "s3_xml", samples: documents, body: document },
];

fn samples(texts: &[&str]) -> Vec<Vec<u8>> {
    texts.iter().map(|t| t.as_bytes().to_vec()).collect()
}

fn bodies() -> Vec<Vec<u8>> {
    samples(&[
        "5;chunk-signature=0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497\r\nhello\r\n0;chunk-signature=00\r\n\r\n",
        "a\r\n0123456789\r\n0\r\nx-amz-checksum-crc32c:sOO8/Q==\r\n\r\n",
    ])
}

/// However the bytes are cut into pieces, the framing that is followed is the same.
fn body(bytes: &[u8]) {
    for length in [5, 10] {
        let whole = chunked::decode_all(bytes, usize::MAX, length);
        assert!(whole.iter().all(|(data, _)| data.len() as u64 == length));
        for piece in [1, 3, 7] {
            assert_eq!(chunked::decode_all(bytes, piece, length), whole, "in pieces of {piece}");
        }
    }
}

fn ranges() -> Vec<Vec<u8>> {
    samples(&["bytes=0-9", "bytes=5-", "bytes=-5", "bytes=18446744073709551614-18446744073709551615", "bytes=3-1"])
}

fn range(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    for size in [0, 1, 10, u64::MAX] {
        if let Ok(r) = copy::exact_range(text, size) {
            assert!(r.start < r.end && r.end <= size);
        }
        if let Ok(r) = Range::parse(text)
            && let Ok((from, to)) = get::fuzz_range(size, r)
        {
            assert!(from <= to && to <= size);
        }
    }
}

fn tokens() -> Vec<Vec<u8>> {
    samples(&[&list::token_text(b"a/b/c"), "", "00000000000000ff", "a/b\u{fc}", "10000"])
}

fn token(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    if let Ok(raw) = list::token(text) {
        assert_eq!(list::token(&list::token_text(&raw)).as_ref().ok(), Some(&raw));
    }
    if let Ok(id) = upload_id(text) {
        assert!(upload_text(id).eq_ignore_ascii_case(text) && upload_id(&upload_text(UploadId(id.0))).is_ok());
    }
    if let Ok(n) = text.parse() {
        let _ = part_number(n);
    }
    for url in [false, true] {
        let shown = list::shown(bytes, url);
        assert!(!url || shown.is_ascii());
    }
}

/// Lines of `name: value`.
fn parsed(bytes: &[u8]) -> HeaderMap {
    let mut map = HeaderMap::new();
    for line in bytes.split(|b| *b == b'\n').take(100) {
        let Some(at) = line.iter().position(|b| *b == b':') else { continue };
        if let (Ok(name), Ok(value)) = (HeaderName::from_bytes(&line[..at]), HeaderValue::from_bytes(&line[at + 1..])) {
            map.append(name, value);
        }
    }
    map
}

fn headers() -> Vec<Vec<u8>> {
    samples(&[
        "content-md5:1B2M2Y8AsgTpgAmY7PhCfg==\nx-amz-decoded-content-length:66560\nx-amz-meta-a:1\ncontent-encoding:aws-chunked,gzip",
        "x-amz-checksum-crc32c:AAAAAA==\nx-amz-sdk-checksum-algorithm:SHA256\nx-amz-trailer:x-amz-checksum-crc32",
        "x-amz-server-side-encryption:AES256",
        "x-forwarded-for:192.0.2.1:80, [::1], 10.0.0.2\nx-forwarded-proto:https",
        "forwarded:for=\"[::1]:80\";proto=http",
        "authorization:AWS a:b\nx-amz-date:Thu, 01 Jan 1970 00:00:00 +0000",
        "if-modified-since:Sunday, 07-Mar-21 10:00:00 GMT\nif-range:Sun Mar  7 10:00:00 2021",
    ])
}

fn header(bytes: &[u8]) {
    let map = parsed(bytes);
    signature_v2(map.clone(), &Query::parse(""));
    let proxies = Vec::from_iter(Network::parse("10.0.0.0/8"));
    let [proxy, stranger] = [10, 11].map(|first| Client::of_connection([first, 0, 0, 1].into(), None));
    assert_eq!(stranger.of_request(&proxies, &map).ok().map(|client| Client { forwarded: None, ..client }), Some(stranger));
    assert!(proxy.of_request(&proxies, &map).is_ok() || map.contains_key("x-forwarded-for"));
    map.values().for_each(|value| drop(crate::http::dates::preferred(value)));
    let _ = refusals::check("put_object", &hyper::Method::PUT, &map);
    if let Ok(kept) = kept_headers(&map) {
        assert!(kept.iter().map(|(n, v)| n.len() + v.len()).sum::<usize>() <= 2 * bytes.len());
    }
    Declared { headers: &map, trailers: None, length: None }.fuzz();
    if let Ok(mut sums) = Sums::from_headers(&map, None) {
        sums.update(b"body");
        let _ = sums.finish(None);
    }
}

fn signature_v2(headers: HeaderMap, query: &Query<'_>) {
    let mut head = hyper::Request::new(()).into_parts().0;
    head.headers = headers;
    assert!(!crate::http::signature_v2::Claim::parse(&head, query, 0).is_ok_and(|claim| claim.is_signed_with("secret")));
}

fn conditions() -> Vec<Vec<u8>> {
    samples(&["\"a\"", "*", "W/\"a\", \"b\"", "a,b"])
}

fn condition(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    for c in [ETagCondition::Any, ETagCondition::ETag(ETag::Strong(text.into())), ETagCondition::ETag(ETag::Weak(text.into()))] {
        let read = |if_match, if_none_match| ReadConditions { if_match, if_none_match, if_modified_since: None, if_unmodified_since: None };
        let (is, not) = (read(Some(&c), None).check("a", 5), read(None, Some(&c)).check("a", 5));
        assert_ne!(is.is_ok(), not.is_ok(), "an ETag matches or does not");
        assert!(WriteConditions::new(Some(&c), Some(&c)).direct.etag.is_some());
    }
}

fn queries() -> Vec<Vec<u8>> {
    samples(&[
        "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Expires=86400",
        "AWSAccessKeyId=x&Expires=9&Signature=a&acl",
        "partNumber=1&uploadId=2&x-amz-meta-a=%C3%BC&Content-Type=a%2Fb",
        "X-Amz-Expires=604801",
        "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=k%2F19700101%2Fr%2Fsts%2Faws4_request&X-Amz-Date=19700101T000000Z\
         &X-Amz-Expires=60&X-Amz-SignedHeaders=host&X-Amz-Signature=0",
        "list-type=2&X-Amz-Expires=-1",
    ])
}

fn query(bytes: &[u8]) {
    if let Ok(text) = std::str::from_utf8(bytes) {
        let query = Query::parse(text);
        signature_v2(HeaderMap::new(), &query);
        let head = hyper::Request::new(()).into_parts().0;
        assert!(!crate::http::presigned_sts::Claim::parse(&head, &query, 0).is_ok_and(|claim| claim.is_signed_with("secret")));
        let _ = (routes::check(&hyper::Method::PUT, "/b/k", &query), query.copy_options(&hyper::Method::PUT, &mut HeaderMap::new()));
        if let Ok(uri) = query.operation_uri("/b/k") {
            assert!(text.contains('#') || Query::parse(uri.query().unwrap_or("")).operation_parameters().eq(query.operation_parameters()));
        }
    }
}

fn part_sums() -> Vec<Vec<u8>> {
    samples(&["CRC32C\n4waSgw==\nAAAAAA==", "SHA256\n47DEQpj8HBSa+/TImW+5JCeuQeRkm5NMpJWZG3hSuFU=", "CRC64NVME\nAAAAAAAAAAA="])
}

fn part_sum(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let mut lines = text.lines();
    let name = lines.next().unwrap_or_default();
    let parts: Vec<(String, u64)> = lines.take(50).enumerate().map(|(n, v)| (v.to_string(), (n as u64) << (n % 60))).collect();
    for full in [false, true] {
        let _ = of_parts(name, full, &parts);
    }
}

fn forms() -> Vec<Vec<u8>> {
    let part =
        |name: &str, value: &str| format!("--b\r\nContent-Disposition: form-data; name=\"{name}\"; filename=\"a;b\"\r\n\r\n{value}\r\n");
    let tagging = part("tagging", "<Tagging><TagSet><Tag><Key>k</Key><Value>v</Value></Tag></TagSet></Tagging>");
    samples(&[&(part("Key", "${filename}") + &part("file", "data\r\n--") + "--b--\r\n"), &(tagging + &part("file", "") + "--b--")])
}

/// A form reads the same however its bytes are cut into pieces.
fn form(bytes: &[u8]) {
    let read = |piece: usize| {
        let body = futures::stream::iter(bytes.chunks(piece).map(|data| Ok(bytes::Bytes::copy_from_slice(data))));
        let whole = async {
            let mut reader = multipart::Reader::new("multipart/form-data; boundary=b", body).ok()?;
            let (fields, mut file) = (reader.fields().await.ok()?, Vec::new());
            while let Some(data) = reader.file_data().await.ok()? {
                file.extend(data);
            }
            Some((fields, file))
        };
        whole.now_or_never().expect("the body is in memory")
    };
    let whole = read(usize::MAX);
    for piece in [1, 7] {
        assert_eq!(read(piece), whole, "in pieces of {piece}");
    }
    if let Some(Ok(headers)) = whole.map(|((fields, _), _)| form::object_headers(&fields)) {
        assert!(!headers.contains_key("x-amz-copy-source"));
    }
}

fn policies() -> Vec<Vec<u8>> {
    samples(&[
        r#"{"expiration":"2030-01-01T00:00:00Z","conditions":[{"bucket":"b"},["starts-with","$key","k"],["content-length-range",1,9]]}"#,
    ])
}

/// A policy that does not name the bucket allows no upload.
fn policy(bytes: &[u8]) {
    let Ok(parsed) = policy::parse(&base64::Engine::encode(&base64::engine::general_purpose::STANDARD, bytes)) else { return };
    let fields = [("bucket".into(), "b".into()), ("key".into(), "k".into())].into();
    assert!(policy::check(&parsed, &fields, time::OffsetDateTime::UNIX_EPOCH).is_err() || format!("{parsed:?}").contains("\"bucket\""));
}

fn settings() -> Vec<Vec<u8>> {
    let rule = "<AllowedMethod>GET</AllowedMethod><AllowedOrigin>http://*.a</AllowedOrigin><AllowedHeader>x-*</AllowedHeader>";
    samples(&[
        "a=1&b&%C3%BC=+%22",
        r#"{"a":"1"}"#,
        "bucket.s3.test:9000",
        "BucketOwnerEnforced",
        &format!("<CORSConfiguration><CORSRule>{rule}</CORSRule></CORSConfiguration>"),
    ])
}

/// Tags and CORS rules that were accepted can be read back.
fn setting(bytes: &[u8]) {
    if let Some(ownership) = std::str::from_utf8(bytes).ok().and_then(Ownership::parse) {
        assert_eq!(ownership.name().as_bytes(), bytes);
    }
    if let Ok(tags) = Tags::parse_header(bytes) {
        assert_eq!(Tags::parse_header(tags.header().as_bytes()).ok().as_ref(), Some(&tags));
        assert_eq!(Tags::from_stored(tags.stored().as_deref()).ok(), Some(tags));
    }
    let Ok(text) = std::str::from_utf8(bytes) else { return };
    let _ = (Tags::from_stored(Some(text)), address::parse_host(text, &["s3.test".into()]));
    if let Ok(configuration) = cors::parse(text) {
        let _ = cors::matching(&configuration.cors_rules, "http://ü.a", "GET", &["x-a", ""]);
        assert!(cors::stored(&configuration).iter().all(|xml| cors::parse(xml).is_ok()));
    }
}

fn version_inputs() -> Vec<Vec<u8>> {
    samples(&[
        "18c4f0a1b2c3d4e5",
        "COMPLIANCE\n2030-01-01T00:00:00.5+01:00\nON",
        "<LifecycleConfiguration><Rule><ID>a</ID><Status>Enabled</Status><Filter><And><Prefix>p/</Prefix><Tag><Key>k</Key><Value>v</Value>\
         </Tag><ObjectSizeLessThan>9</ObjectSizeLessThan></And></Filter><Expiration><Date>2030-01-01T00:00:00Z</Date></Expiration>\
         <NoncurrentVersionExpiration><NoncurrentDays>3</NoncurrentDays></NoncurrentVersionExpiration></Rule></LifecycleConfiguration>",
    ])
}

/// A version id, the headers of a lock, or lifecycle rules. What is accepted is returned to clients unchanged.
fn version_input(bytes: &[u8]) {
    if let Ok(text) = str::from_utf8(bytes)
        && let Ok(Some(id)) = crate::versioning::parse_id(Some(text))
    {
        assert_eq!(id.to_string(), text);
    }
    let lines = [lock::MODE_HEADER, lock::UNTIL_HEADER, lock::HOLD_HEADER].into_iter().zip(bytes.split(|byte| *byte == b'\n'));
    let headers = lines.filter_map(|(name, line)| Some((HeaderName::from_static(name), HeaderValue::from_bytes(line).ok()?))).collect();
    if let Some(retention) = lock::parse_headers(&headers).ok().and_then(|lock| lock.retention) {
        assert!(retention.until_ms < 0 || lock::retention(retention.mode, lock::until(&retention)).until_ms <= retention.until_ms);
    }
    if let Ok(compiled) = xml::parse(bytes).and_then(|rules| lifecycle::compile(rules, None)) {
        assert!(lifecycle::parse(&compiled.document).is_ok_and(|stored| stored.rules.len() >= compiled.rules.len()));
    }
}

fn bucket_policies() -> Vec<Vec<u8>> {
    samples(&[
        r#"{"Statement":{"Effect":"Allow","Principal":"*","Action":"s3:Get*","Resource":"arn:aws:s3:::b/*.j?g"}}"#,
        r#"{"Version":"2012-10-17","Statement":[{"Effect":"Allow","Principal":{"AWS":["K","*"]},"NotAction":["s3:PutObject"],
        "Resource":"arn:aws:s3:::b/${aws:username}/*","Condition":{"IpAddress":{"aws:SourceIp":["10.0.0.0/8","fd00::/64"]},
        "NumericLessThanIfExists":{"s3:max-keys":10},"DateGreaterThan":{"aws:CurrentTime":["2020-01-01","2020-01-01T00:00:00+0000"]},
        "ArnLike":{"aws:PrincipalArn":"arn:aws:iam::1:user/*"}}},
        {"Effect":"Deny","NotPrincipal":{"AWS":"arn:aws:iam::1:root"},"Action":"*","NotResource":"*","Condition":{"Null":{"s3:prefix":true},
        "ForAllValues:StringNotLike":{"s3:RequestObjectTagKeys":["a*${*}"]},"Bool":{"aws:SecureTransport":"false"}}}]}"#,
    ])
}

/// A policy that is not public allows nothing to a stranger.
fn bucket_policy(bytes: &[u8]) {
    let Some(policy) = std::str::from_utf8(bytes).ok().and_then(|text| Policy::parse(text, "b").ok()) else { return };
    let mut facts = context::Context::default();
    for (key, value) in [(context::USER_ID, context::ANONYMOUS), (context::CURRENT_TIME, "1800000000"), (context::REQUEST_TAG_KEYS, "ü")] {
        facts.add(key, value);
    }
    for action in [Action::GetObject, Action::ListBucket, Action::DeleteObjectVersion] {
        let verdict = policy.evaluate(Sender::default(), action, "b/ü/a.jpg", &facts);
        assert!(matches!(verdict, Verdict::Silent | Verdict::Denies) || policy.is_public() && verdict == Verdict::AllowsEveryone);
    }
}

fn folders() -> Vec<Vec<u8>> {
    samples(&["home/*\nhome/ü/\na", "?/*.jpg\nü/\na.jpg", "a/b\na/\nb", "*/x/?\na/x/\ny"])
}

/// A resource, the folder of `?console-rights=` and a name in it. The console never hides what the policy allows for that name.
fn folder_rights(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let [resource, folder, name] = Vec::from_iter(text.splitn(3, '\n'))[..] else { return };
    let folder = format!("b/{folder}");
    let is_inside = folder.ends_with('/') && !name.is_empty() && !name.contains('/');
    let facts = context::Context::default();
    for (effect, field) in [("Allow", "Resource"), ("Allow", "NotResource"), ("Deny", "Resource"), ("Deny", "NotResource")] {
        let mut statement = serde_json::json!({ "Effect": effect, "Principal": "*", "Action": "s3:GetObject" });
        statement[field] = format!("arn:aws:s3:::b/{resource}").into();
        let Ok(policy) = Policy::parse(&serde_json::json!({ "Statement": [statement] }).to_string(), "b") else { continue };
        let shown = policy.evaluate_folder(Sender::default(), Action::GetObject, &folder, &facts);
        let real = policy.evaluate(Sender::default(), Action::GetObject, &format!("{folder}{name}"), &facts);
        if is_inside && (shown == Verdict::Denies || real == Verdict::AllowsEveryone) {
            assert_eq!(shown, real);
        }
    }
}

fn identities() -> Vec<Vec<u8>> {
    samples(&[
        r#"{"PolicyName":"p","Policy":{"Statement":[{"Effect":"Allow","Action":["s3:*"],"Resource":["arn:aws:s3:::${aws:username}/*"]}]}}"#,
        "Action=AssumeRole&Version=2011-06-15&DurationSeconds=900&Policy=%7B+%7D&Tags.member.1.Key=a",
        "holdfast-session-1\nHFTMP0A\nsecret\nparent\n00ff\n1800000000\n{}",
        "holdfast-session-2\nHFTMP0A\nsecret\nparent\n00ff\n1800000000\nalice\nstaff\n00ff\n{}",
        "Action=AssumeRoleWithWebIdentity&RoleArn=arn:aws:iam::1:role/staff&WebIdentityToken=a.b.c",
        r#"{"Version":"2012-10-17","Statement":{"Effect":"Deny","Action":"s3:*","NotResource":"arn:aws:s3:::home/${oidc:user}/*"}}"#,
    ])
}

/// Policy files, STS requests and the contents of session tokens.
fn identity(bytes: &[u8]) {
    use crate::sts::{AssumeRole, token::Claims};
    let _ = AssumeRole::parse(bytes);
    let _ = crate::sts::web_identity::AssumeRoleWithWebIdentity::parse(bytes);
    if let Some(claims) = Claims::decode(bytes) {
        assert!(Claims::decode(claims.encode().as_bytes()) == Some(claims));
    }
    if let Ok(policy) = crate::identity::read_file(&String::from_utf8_lossy(bytes), None) {
        assert!(!crate::identity::gains_by_name(&policy, "key", "b", "b"));
        assert_eq!(crate::identity::read_file(&policy.document, Some(policy.dialect)), Ok(policy));
    }
}

fn subscriptions() -> Vec<Vec<u8>> {
    samples(&[
        "<NotificationConfiguration><QueueConfiguration><Id>a</Id><Queue>arn:minio:sqs::thumbs:webhook</Queue>\
         <Event>s3:ObjectCreated:*</Event><Filter><S3Key><FilterRule><Name>suffix</Name><Value>.jpg</Value></FilterRule></S3Key></Filter>\
         </QueueConfiguration></NotificationConfiguration>",
        "events=s3:ObjectRemoved:*&events=s3:ObjectAccessed:Get&prefix=a%2F&suffix=&ping=10",
    ])
}

/// A rule that is read back and stored again stays the same.
fn subscription(bytes: &[u8]) {
    use crate::events::rules;
    let text = String::from_utf8_lossy(bytes);
    let _ = crate::http::listen::parse_options(&Query::parse(&text));
    for rule in rules::imported_rules(&text).into_iter().flatten().flatten() {
        let _ = rule.syntax().matches(&rule.filter.prefix, &rule.filter.suffix, &text);
        let queue_configurations = Some(vec![rules::describe(rule.clone())]);
        assert_eq!(
            rules::compile(s3s::dto::NotificationConfiguration { queue_configurations, ..Default::default() }).ok(),
            Some(vec![rule])
        );
    }
}

fn documents() -> Vec<Vec<u8>> {
    samples(&[
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?><Delete xmlns=\"a\"><Quiet>true</Quiet><Object><Key>R<![CDATA[&]]>D&#xFC;&lt;</Key>\
         <VersionId/><Size> 12 </Size></Object></Delete>",
        "<Retention><!-- a --><Mode>GOVERNANCE</Mode><RetainUntilDate>2030-01-01T00:00:00Z</RetainUntilDate></Retention>",
        "<CreateBucketConfiguration><Other><A/></Other><Tags><Tag><Key>k</Key><Value>v</Value></Tag></Tags></CreateBucketConfiguration>",
    ])
}

/// The plain form of a document has nothing that s3s would drop, and is its own plain form.
fn document(bytes: &[u8]) {
    let Ok(plain) = xml::plain(bytes) else { return };
    assert_eq!(xml::plain(plain.as_bytes()).ok().as_ref(), Some(&plain));

    let mut reader = quick_xml::Reader::from_str(&plain);
    loop {
        use quick_xml::events::Event;
        match reader.read_event().expect("the plain form is well-formed") {
            Event::Eof => break,
            event => assert!(matches!(event, Event::Start(_) | Event::End(_) | Event::Text(_) | Event::GeneralRef(_))),
        }
    }
}
