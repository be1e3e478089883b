//! Zones and device classes. They guide only the choice of OSDs.
//! The setting for compression travels with them, because every OSD needs it.
//!
//! No read depends on them. A writer with an old copy stores a valid stripe, which repair moves later.

use crate::cluster::{HostId, MapVersion};
use crate::compression::Compression;
use crate::{BucketId, OsdId};
use serde::ser::SerializeStruct;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

/// Every process receives the whole topology after each change.
pub const CLASSED_BUCKETS_MAX: usize = 16_384;
/// The length of a Kubernetes label's value.
const ZONE_BYTES_MAX: usize = 63;

#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
pub struct Topology {
    /// The metadata's incarnation, and the number of changes.
    pub version: MapVersion,
    pub zones: BTreeMap<HostId, String>,
    /// Only the classes that an operator has set. The other OSDs have the class that their node detects.
    pub osds: BTreeMap<OsdId, DeviceClass>,
    pub buckets: BTreeMap<BucketId, DeviceClass>,
    /// The class for each bucket's short writes.
    #[serde(default, deserialize_with = "default_if_absent")]
    pub fast_buckets: BTreeMap<BucketId, DeviceClass>,
    #[serde(default, deserialize_with = "default_if_absent")]
    pub compression: Compression,
}

fn default_if_absent<'de, D: serde::Deserializer<'de>, T: Deserialize<'de> + Default>(deserializer: D) -> Result<T, D::Error> {
    Ok(T::deserialize(deserializer).unwrap_or_default())
}

/// The encoding ends after the last field of format level 9 that is in use, so that earlier releases can read it until then.
impl Serialize for Topology {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let has_compression = self.compression != Compression::Never;
        let has_fast_buckets = has_compression || !self.fast_buckets.is_empty();

        let mut fields = serializer.serialize_struct("Topology", 4 + usize::from(has_fast_buckets) + usize::from(has_compression))?;
        fields.serialize_field("version", &self.version)?;
        fields.serialize_field("zones", &self.zones)?;
        fields.serialize_field("osds", &self.osds)?;
        fields.serialize_field("buckets", &self.buckets)?;
        if has_fast_buckets {
            fields.serialize_field("fast_buckets", &self.fast_buckets)?;
        }
        if has_compression {
            fields.serialize_field("compression", &self.compression)?;
        }
        fields.end()
    }
}

/// `None` removes the entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TopologyChange {
    Zone(HostId, Option<String>),
    OsdClass(OsdId, Option<DeviceClass>),
    BucketClass(BucketId, Option<DeviceClass>),
    BucketFastClass(BucketId, Option<DeviceClass>),
    /// Turns compression on or off.
    Compress(bool),
}

impl Topology {
    /// Whether it changes the placement of any stripe.
    pub fn is_in_use(&self) -> bool {
        !self.zones.is_empty() || !self.buckets.is_empty() || !self.fast_buckets.is_empty()
    }

    pub fn zone_ids(&self) -> Zones {
        let mut first = BTreeMap::new();
        Zones(self.zones.iter().map(|(host, name)| (*host, *first.entry(name).or_insert(*host))).collect())
    }
}

/// A zone has the id of its first host, so the code that protects against the loss of a host also works on zones.
pub type ZoneId = HostId;

#[derive(Debug, Clone, Default)]
pub struct Zones(BTreeMap<HostId, ZoneId>);

impl Zones {
    /// A host without a zone is a zone of its own.
    pub fn of(&self, host: HostId) -> ZoneId {
        self.0.get(&host).copied().unwrap_or(host)
    }
}

/// The stored form of a zone's name. Two spellings of one name must not count as two failure domains.
pub fn zone_name(text: &str) -> Result<String, String> {
    let name = text.trim().to_ascii_lowercase();
    if (1..=ZONE_BYTES_MAX).contains(&name.len()) && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
        return Ok(name);
    }
    Err(format!("a zone's name has 1 to {ZONE_BYTES_MAX} letters, digits, hyphens, underscores and dots, such as rack1"))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum DeviceClass {
    Hdd,
    Ssd,
    /// Never detected. It lets an operator separate two kinds of SSDs.
    Nvme,
}

impl fmt::Display for DeviceClass {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            DeviceClass::Hdd => "hdd",
            DeviceClass::Ssd => "ssd",
            DeviceClass::Nvme => "nvme",
        })
    }
}

impl FromStr for DeviceClass {
    type Err = String;
    fn from_str(text: &str) -> Result<Self, String> {
        let mut classes = [DeviceClass::Hdd, DeviceClass::Ssd, DeviceClass::Nvme].into_iter();
        classes.find(|class| text.trim().eq_ignore_ascii_case(&class.to_string())).ok_or("a device class is hdd, ssd or nvme".into())
    }
}
