//! Checksums that clients send or ask for: which are wanted, computing them in the one pass, holding them against what was said.
//!
//! What always holds: a checksum that a client sends or announces is computed and compared, or the request is refused.

use crate::algorithm::{ALGORITHMS, Algorithm, Running, by_header, by_name};
use crate::error;
use crate::http::payload::Trailers;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use hyper::HeaderMap;
use hyper::header::HeaderValue;
use s3s::{S3Error, S3ErrorCode, S3Result};

const PREFIX: &str = "x-amz-checksum-";
/// Headers of that prefix which carry no value of a checksum.
const ABOUT: [&str; 3] = ["x-amz-checksum-algorithm", "x-amz-checksum-type", "x-amz-checksum-mode"];

/// Checksums being computed over one body.
#[derive(Default)]
pub struct Sums {
    running: Vec<(&'static Algorithm, Box<dyn Running>)>,
    /// Values the client sent in headers.
    said: Vec<(&'static Algorithm, String)>,
    /// Those whose values come behind the body.
    trailing: Vec<&'static Algorithm>,
}

/// A checksum that is computed elsewhere.
struct Supplied(Vec<u8>);

impl Running for Supplied {
    fn update(&mut self, _: &[u8]) {}
    fn end(self: Box<Self>) -> Vec<u8> {
        self.0
    }
}

/// The values of checksums that a request has among its headers.
pub fn said(headers: &HeaderMap) -> S3Result<Vec<(&'static Algorithm, String)>> {
    let values = headers.iter().filter(|(name, _)| name.as_str().starts_with(PREFIX) && !ABOUT.contains(&name.as_str()));
    let said: Vec<_> = values.map(|(name, value)| Ok((of_header(name.as_str())?, text(value)?))).collect::<S3Result<_>>()?;
    if said.len() > 1 {
        return Err(S3Error::with_message(S3ErrorCode::InvalidRequest, "only one x-amz-checksum-* header may be sent"));
    }
    Ok(said)
}

fn of_header(header: &str) -> S3Result<&'static Algorithm> {
    by_header(header).ok_or_else(|| S3Error::with_message(S3ErrorCode::NotImplemented, format!("{header} is not supported")))
}

fn text(value: &HeaderValue) -> S3Result<String> {
    let text = value.to_str().map_err(|_| S3Error::with_message(S3ErrorCode::InvalidRequest, "a checksum is not base64"))?;
    Ok(text.trim().to_string())
}

impl Sums {
    /// What the request's headers ask for; `also` adds the algorithm of the upload a part belongs to.
    pub fn from_headers(headers: &HeaderMap, also: Option<&str>) -> S3Result<Sums> {
        let mut sums = Sums { said: said(headers)?, ..Sums::default() };
        for announced in headers.get_all("x-amz-trailer") {
            let names = text(announced)?.to_ascii_lowercase();
            for name in names.split(',').map(str::trim).filter(|name| !name.is_empty()) {
                sums.trailing.push(of_header(name)?);
            }
        }
        let sent: Vec<_> = sums.said.iter().map(|s| s.0).chain(sums.trailing.iter().copied()).collect();
        sent.into_iter().for_each(|a| sums.want(a));
        let asked = ["x-amz-sdk-checksum-algorithm", "x-amz-checksum-algorithm"];
        for asked in asked.iter().filter_map(|name| headers.get(*name)?.to_str().ok()).chain(also) {
            let unknown = || S3Error::with_message(S3ErrorCode::InvalidRequest, format!("checksum algorithm {asked} is not supported"));
            sums.want(by_name(asked).ok_or_else(unknown)?);
        }
        Ok(sums)
    }

    fn want(&mut self, algorithm: &'static Algorithm) {
        if !self.running.iter().any(|(a, _)| a.name == algorithm.name) {
            self.running.push((algorithm, (algorithm.begin)()));
        }
    }

    /// Takes `value` as the body's checksum instead of computing it, if this algorithm is wanted.
    pub fn supply(&mut self, name: &str, value: &[u8]) {
        if let Some((_, running)) = self.running.iter_mut().find(|(algorithm, _)| algorithm.name == name) {
            *running = Box::new(Supplied(value.into()));
        }
    }

    pub fn update(&mut self, data: &[u8]) {
        self.running.iter_mut().for_each(|(_, running)| running.update(data));
    }

    /// The values, after comparing them with what headers and trailers said.
    pub fn finish(mut self, trailers: Option<&Trailers>) -> S3Result<Vec<(String, String)>> {
        let trailed = trailers.map(Trailers::take).unwrap_or_default();
        for algorithm in std::mem::take(&mut self.trailing) {
            let value =
                trailed.get(algorithm.header).ok_or_else(|| malformed(format!("{} was announced and did not come", algorithm.header)))?;
            self.said.push((algorithm, text(value)?));
        }
        if let Some(name) = trailed.keys().find(|name| !self.said.iter().any(|(a, _)| a.header == name.as_str())) {
            return Err(malformed(format!("{name} came and was not announced in x-amz-trailer")));
        }
        let values: Vec<_> = self.running.into_iter().map(|(a, running)| (a.name.to_string(), STANDARD.encode(running.end()))).collect();
        for (algorithm, said) in self.said {
            if !values.iter().any(|(name, value)| name == algorithm.name && *value == said) {
                return Err(mismatch(algorithm.name));
            }
        }
        Ok(values)
    }
}

fn malformed(why: String) -> S3Error {
    error::custom("MalformedTrailerError", 400, format!("The trailer of the body is not what the request said: {why}."))
}

pub fn mismatch(name: &str) -> S3Error {
    S3Error::with_message(S3ErrorCode::BadDigest, format!("The {name} you sent does not match what was received."))
}

/// Puts checksum values into the fields of an output that has them.
macro_rules! set_checksums {
    ($out:expr, $sums:expr) => {
        for (name, value) in $sums.iter() {
            let value = Some(value.clone());
            match name.as_str() {
                "CRC32" => $out.checksum_crc32 = value,
                "CRC32C" => $out.checksum_crc32c = value,
                "CRC64NVME" => $out.checksum_crc64nvme = value,
                "SHA1" => $out.checksum_sha1 = value,
                "SHA256" => $out.checksum_sha256 = value,
                "SHA512" => $out.checksum_sha512 = value,
                "MD5" => $out.checksum_md5 = value,
                "XXHASH64" => $out.checksum_xxhash64 = value,
                "XXHASH3" => $out.checksum_xxhash3 = value,
                "XXHASH128" => $out.checksum_xxhash128 = value,
                _ => {}
            }
        }
    };
}
pub(crate) use set_checksums;

/// The checksum of a whole object from those of its parts: by combination where the arithmetic allows it and the upload
/// asked for FULL_OBJECT, else the checksum of checksums, written `value-parts`.
pub fn of_parts(name: &str, full_object: bool, parts: &[(String, u64)]) -> Option<String> {
    let raw: Vec<(Vec<u8>, u64)> = parts.iter().map(|(v, n)| Some((STANDARD.decode(v).ok()?, *n))).collect::<Option<_>>()?;
    if full_object {
        let (kind, width) = match name {
            "CRC32" => (crc_fast::CrcAlgorithm::Crc32IsoHdlc, 4),
            "CRC32C" => (crc_fast::CrcAlgorithm::Crc32Iscsi, 4),
            "CRC64NVME" => (crc_fast::CrcAlgorithm::Crc64Nvme, 8),
            _ => return None,
        };
        let number = |b: &[u8]| (b.len() == width).then(|| b.iter().fold(0u64, |n, x| n << 8 | *x as u64));
        let mut all = number(&raw.first()?.0)?;
        for (b, len) in &raw[1..] {
            all = crc_fast::checksum_combine(kind, all, number(b)?, *len);
        }
        return Some(STANDARD.encode(&all.to_be_bytes()[8 - width..]));
    }
    // A CRC64NVME is always of the whole object.
    let algorithm = ALGORITHMS.iter().find(|a| a.name == name && name != "CRC64NVME")?;
    let mut running = (algorithm.begin)();
    raw.iter().for_each(|(value, _)| running.update(value));
    Some(format!("{}-{}", STANDARD.encode(running.end()), parts.len()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use hyper::header::HeaderName;

    fn one(name: &str, data: &[u8]) -> String {
        let mut s = Sums::default();
        s.want(by_name(name).unwrap());
        s.update(data);
        s.finish(None).unwrap().remove(0).1
    }

    fn headers(pairs: &[(&'static str, &str)]) -> HeaderMap {
        pairs.iter().map(|(name, value)| (HeaderName::from_static(name), value.parse().unwrap())).collect()
    }

    #[test]
    fn full_object_checksums_of_parts_equal_those_of_the_whole() {
        let (a, b) = (vec![1u8; 100_000], vec![2u8; 7]);
        let whole = [a.clone(), b.clone()].concat();
        for name in ["CRC32", "CRC32C", "CRC64NVME"] {
            let parts = [(one(name, &a), a.len() as u64), (one(name, &b), b.len() as u64)];
            assert_eq!(of_parts(name, true, &parts), Some(one(name, &whole)), "{name}");
        }
        assert!(of_parts("SHA256", true, &[(one("SHA256", &a), 1)]).is_none());
        assert!(of_parts("SHA256", false, &[(one("SHA256", &a), 1)]).unwrap().ends_with("-1"));
    }

    #[test]
    fn a_checksum_of_any_algorithm_that_does_not_match_is_a_bad_digest() {
        for algorithm in &ALGORITHMS {
            let ends = |value: &str| {
                let mut s = Sums::from_headers(&headers(&[(algorithm.header, value)]), None).unwrap();
                s.update(b"123456789");
                s.finish(None)
            };
            let right = one(algorithm.name, b"123456789");
            assert_eq!(*ends(&one(algorithm.name, b"else")).unwrap_err().code(), S3ErrorCode::BadDigest, "{}", algorithm.name);
            assert_eq!(ends(&right).unwrap(), [(algorithm.name.to_string(), right)]);
        }
    }

    #[test]
    fn checksums_of_algorithms_that_are_not_known_are_refused() {
        for (name, value) in [("x-amz-checksum-blake3", "AAAA"), ("x-amz-trailer", "x-amz-checksum-blake3"), ("x-amz-trailer", "x-other")] {
            let refused = Sums::from_headers(&headers(&[(name, value)]), None).err().unwrap();
            assert_eq!(*refused.code(), S3ErrorCode::NotImplemented, "{name}");
        }
        assert!(Sums::from_headers(&headers(&[("x-amz-checksum-type", "FULL_OBJECT"), ("x-amz-checksum-mode", "ENABLED")]), None).is_ok());
    }

    #[test]
    fn a_trailer_that_was_announced_has_to_come() {
        let s = Sums::from_headers(&headers(&[("x-amz-trailer", "x-amz-checksum-crc32c")]), None).unwrap();
        assert_eq!(s.finish(None).unwrap_err().code().as_str(), "MalformedTrailerError");
    }
}
