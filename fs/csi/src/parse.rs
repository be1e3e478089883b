//! Everything that the driver reads from outside, apart from protobuf: ids, parameters, timeouts and Secrets.

use base64::Engine;
use holdfast_objstore_proto::Code;
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::time::Duration;

pub use holdfast_objstore_proto::csi::{DELETED_SUFFIX, SNAPSHOT_PREFIX};

/// An attribute of a volume that has a writing access mode after a reading one.
pub const WRITABLE: &str = "holdfast.csi/writable";
/// Ends the id of each volume that the driver has created. A bucket has no other record of its creator.
const CREATED_LABEL: &str = "#provisioned";
/// A bucket's name has up to 63 characters, and the suffix must still fit.
const NAME_BYTES_MAX: usize = 63 - DELETED_SUFFIX.len();
/// Leaves room for `pvc-` and a UUID.
const PREFIX_BYTES_MAX: usize = NAME_BYTES_MAX - 40;

/// `BUCKET`, or `BUCKET/PATH` for a static volume that is a directory.
///
/// `#LABEL` may follow the bucket. It makes the id another volume for kubelet, with a mount and a token of its own.
#[derive(Debug, PartialEq, Eq)]
pub struct VolumeId<'a> {
    pub bucket: &'a str,
    /// Empty for the whole bucket.
    pub path: &'a str,
}

impl<'a> VolumeId<'a> {
    pub fn parse(id: &'a str) -> Option<Self> {
        let id = id.trim().trim_start_matches("s3://").trim_matches('/');
        let (bucket, path) = id.split_once('/').unwrap_or((id, ""));
        let bucket = bucket.split_once('#').map_or(bucket, |(bucket, _label)| bucket);
        // A comma would start another mount option.
        let is_plain = !path.contains([',', '\0']) && path.split('/').all(|name| name != "..");
        (is_bucket_name(bucket) && is_plain).then_some(VolumeId { bucket, path })
    }
}

/// The id that CreateVolume returns. DeleteVolume deletes a bucket only for exactly this id.
pub fn created_id(bucket: &str) -> String {
    format!("{bucket}{CREATED_LABEL}")
}

/// The bucket and the name in `BUCKET@NAME`.
pub fn snapshot_id(id: &str) -> Option<(&str, &str)> {
    id.trim().split_once('@').filter(|(bucket, name)| is_bucket_name(bucket) && !name.is_empty())
}

/// The stored name and the volume's size in a snapshot's name, `csi-NAME_BYTES`. Those of users and of release 0.3.0 have no size.
pub fn sized_snapshot(name: &str) -> (&str, Option<i64>) {
    let parts = name.rsplit_once('_').filter(|_| name.starts_with(SNAPSHOT_PREFIX));
    match parts.map(|(stem, size)| (stem, size.parse::<i64>())) {
        Some((stem, Ok(size @ 0..))) => (stem, Some(size)),
        _ => (name, None),
    }
}

/// The number of replicas that a StatefulSet needs to run these hosts. `pod` is any of its pods.
pub fn replicas_for<'a>(pod: &str, hosts: impl Iterator<Item = &'a str>) -> u32 {
    let stem = pod.trim_end_matches(|c: char| c.is_ascii_digit());
    hosts.filter_map(|host| host.strip_prefix(stem)?.parse::<u32>().ok()?.checked_add(1)).max().unwrap_or(0)
}

fn is_name_character(c: char) -> bool {
    c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-'
}

fn is_bucket_name(name: &str) -> bool {
    let has_plain_ends = !name.starts_with(['-', '.']) && !name.ends_with(['-', '.']);
    (3..=63).contains(&name.len()) && has_plain_ends && !name.contains("..") && name.chars().all(|c| is_name_character(c) || c == '.')
}

/// The start of the names of a driver's buckets.
pub fn prefix(text: &str) -> Result<String, String> {
    let text = text.trim().trim_end_matches('*');
    let is_valid = (1..=PREFIX_BYTES_MAX).contains(&text.len()) && !text.starts_with('-') && text.chars().all(is_name_character);
    is_valid.then(|| text.into()).ok_or(format!("use 1 to {PREFIX_BYTES_MAX} lower-case letters, digits and hyphens, such as k8s-"))
}

/// The name of a bucket or snapshot for any name that a caller chooses. Those of Kubernetes stay readable.
pub fn stored_name(prefix: &str, name: &str) -> String {
    let plain = format!("{prefix}{name}");
    let fits = plain.len() <= NAME_BYTES_MAX && is_bucket_name(&plain) && name.chars().all(is_name_character);
    // Only a hashed name has a dot, so it cannot equal a plain one.
    if fits { plain } else { format!("{prefix}x.{}", digest(name)) }
}

/// 128 bits in hexadecimal.
pub fn digest(text: &str) -> String {
    Sha256::digest(text.as_bytes())[..16].iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The parameters of a StorageClass, which are also the attributes of its volumes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Parameters {
    pub code: Option<Code>,
    pub uid: Option<u32>,
    pub gid: Option<u32>,
    pub mode: Option<u32>,
    /// The mount checks it, as the value of `--outage-timeout`.
    pub outage_timeout: Option<String>,
}

impl Parameters {
    pub fn parse(given: &BTreeMap<String, String>) -> Result<Self, String> {
        let mut parameters = Parameters::default();
        // Kubernetes adds keys of its own, with a domain.
        for (key, value) in given.iter().filter(|(key, value)| !key.contains('/') && !value.trim().is_empty()) {
            let value = value.trim();
            let invalid = |expected: &str| format!("the parameter {key} must be {expected}, not {value:?}");
            let id = || owner_id(value).ok_or_else(|| invalid("a number"));
            match key.to_ascii_lowercase().as_str() {
                "code" => parameters.code = Some(value.parse().map_err(|_| invalid("an erasure code such as 4+2"))?),
                "uid" => parameters.uid = Some(id()?),
                "gid" => parameters.gid = Some(id()?),
                "mode" => {
                    let mode = u32::from_str_radix(value.trim_start_matches("0o"), 8).ok().filter(|mode| *mode <= 0o7777);
                    parameters.mode = Some(mode.ok_or_else(|| invalid("an octal mode such as 0770"))?);
                }
                "outagetimeout" => parameters.outage_timeout = Some(value.into()),
                _ => return Err(format!("there is no parameter {key:?}; the parameters are code, uid, gid, mode and outageTimeout")),
            }
        }
        Ok(parameters)
    }

    /// What the nodes need of them.
    pub fn attributes(&self) -> BTreeMap<String, String> {
        let (uid, gid) = (self.uid.map(|id| id.to_string()), self.gid.map(|id| id.to_string()));
        let mode = self.mode.map(|mode| format!("{mode:04o}"));
        let all = [("uid", uid), ("gid", gid), ("mode", mode), ("outageTimeout", self.outage_timeout.clone())];
        all.into_iter().filter_map(|(key, value)| Some((key.into(), value?))).collect()
    }
}

/// A user or group id. chown(2) reads the largest number as "no change".
pub fn owner_id(text: &str) -> Option<u32> {
    text.parse().ok().filter(|id| *id != u32::MAX)
}

/// The value of the header `grpc-timeout`.
pub fn grpc_timeout(text: &str) -> Option<Duration> {
    let (count, unit) = text.split_at_checked(text.len().checked_sub(1)?)?;
    let unit = match unit {
        "H" => Duration::from_secs(3600),
        "M" => Duration::from_secs(60),
        "S" => Duration::from_secs(1),
        "m" => Duration::from_millis(1),
        "u" => Duration::from_micros(1),
        "n" => Duration::from_nanos(1),
        _ => return None,
    };
    unit.checked_mul(count.parse().ok()?)
}

/// The value of a label of a Kubernetes Node.
pub fn label_of_node(json: &[u8], label: &str) -> Result<Option<String>, &'static str> {
    let node: serde_json::Value = serde_json::from_slice(json).map_err(|_| "the reply is not JSON")?;
    if node["kind"] != "Node" {
        return Err("the reply is not a Node");
    }
    Ok(node["metadata"]["labels"][label].as_str().filter(|value| !value.is_empty()).map(String::from))
}

/// The value of a key in a Kubernetes Secret.
pub fn value_in_secret(json: &[u8], key: &str) -> Result<Option<Vec<u8>>, &'static str> {
    let secret: serde_json::Value = serde_json::from_slice(json).map_err(|_| "the reply is not JSON")?;
    if secret["kind"] != "Secret" {
        return Err("the reply is not a Secret");
    }
    let encoded = secret["data"][key].as_str().filter(|text| !text.is_empty());
    encoded.map(|text| base64::engine::general_purpose::STANDARD.decode(text).map_err(|_| "the value is not base64")).transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parameters(pairs: &[(&str, &str)]) -> Result<Parameters, String> {
        Parameters::parse(&pairs.iter().map(|(key, value)| (key.to_string(), value.to_string())).collect())
    }

    #[test]
    fn a_node_without_the_label_has_no_zone() {
        let node = br#"{"kind": "Node", "metadata": {"labels": {"zone": "eu-1a", "empty": ""}}}"#;
        assert_eq!(["zone", "empty", "absent"].map(|label| label_of_node(node, label)), [Ok(Some("eu-1a".into())), Ok(None), Ok(None)]);
        assert!(label_of_node(br#"{"kind": "Status"}"#, "zone").is_err());
    }

    #[test]
    fn every_name_becomes_a_bucket_of_its_own() {
        let (longest, claim) = ("p".repeat(PREFIX_BYTES_MAX), "pvc-0b0e3f1c-7d0a-4c55-9d53-0123456789ab");
        assert_eq!(stored_name(&longest, claim), format!("{longest}{claim}"));
        let names = ["a", "A", "a-", "a.deleted", "ä", "a/b", &"a".repeat(128), &format!("x.{}", digest("A"))];
        let stored = std::collections::BTreeSet::from(names.map(|name| stored_name(&longest, name)));
        assert_eq!(stored.len(), names.len());
        assert!(stored.iter().all(|name| !name.ends_with(DELETED_SUFFIX) && is_bucket_name(&format!("{name}{DELETED_SUFFIX}"))));
    }

    #[test]
    fn a_volume_id_cannot_add_options_or_leave_its_bucket() {
        assert_eq!(VolumeId::parse("/home/teams/ml/"), Some(VolumeId { bucket: "home", path: "teams/ml" }));
        assert_eq!(VolumeId::parse("home#team-a/c#"), Some(VolumeId { bucket: "home", path: "c#" }));
        for id in ["", "--config", "home/a,suid", "home/../other", "a,b:1/home"] {
            assert_eq!(VolumeId::parse(id), None, "{id}");
        }
    }

    #[test]
    fn parameters_reach_the_nodes_and_mistakes_are_named() {
        let given = parameters(&[("code", "4+2"), ("uid", " 1000"), ("mode", "770"), ("csi.storage.k8s.io/pv/name", "x")]).unwrap();
        assert_eq!((given.uid, given.mode), (Some(1000), Some(0o770)));
        assert_eq!(Parameters::parse(&given.attributes()), Ok(Parameters { code: None, ..given }));
        for (key, value) in [("mode", "rwx"), ("mode", "17777"), ("uid", "-1"), ("code", "four"), ("owner", "1")] {
            assert!(parameters(&[(key, value)]).unwrap_err().contains(key));
        }
    }

    #[test]
    fn timeouts_have_their_units() {
        assert_eq!(
            ["2M", "119999m", "", "S", "1é"].map(grpc_timeout).map(|time| time.map(|time| time.as_secs())),
            [Some(120), Some(119), None, None, None]
        );
    }

    #[test]
    fn only_a_secret_can_lack_a_token() {
        let token_in_secret = |json: &[u8]| value_in_secret(json, "token");
        assert_eq!(token_in_secret(br#"{"kind":"Secret"}"#), Ok(None));
        assert_eq!(token_in_secret(br#"{"kind":"Secret","data":{"token":"YWI="}}"#), Ok(Some(b"ab".to_vec())));
        assert!(token_in_secret(br#"{"kind":"Status"}"#).is_err());
    }
}
