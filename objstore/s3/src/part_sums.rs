//! The checksums of an object's parts. They follow the object's own checksum in its record, so a write through a mount ends both.

use holdfast_objstore_proto::meta::{ObjectInfo, UploadPart};

const ENTRY: &str = "PARTS";
/// Leaves space in the 16 KiB record for the largest tag set.
const RECORD_BYTES_MAX: usize = 4096;

/// Adds the parts' checksums to the record of a completed upload, if it has a checksum and they fit.
pub fn keep(info: &mut ObjectInfo, parts: &[&UploadPart]) {
    let Some((algorithm, _)) = info.checksums.first() else { return };
    let values = parts.iter().map(|part| part.checksums.iter().find(|(name, _)| name == algorithm).map(|(_, value)| value.as_str()));
    let Some(joined) = values.collect::<Option<Vec<_>>>().map(|values| values.join(",")) else { return };
    let used: usize = info.headers.iter().chain(&info.checksums).map(|(name, value)| name.len() + value.len()).sum();
    if used + joined.len() <= RECORD_BYTES_MAX {
        info.checksums.push((ENTRY.into(), joined));
    }
}

/// The algorithm and the checksum of one part, or nothing if they were not kept. `number` counts from 1.
pub fn of_part(info: &ObjectInfo, number: i32) -> Vec<(String, String)> {
    let [(algorithm, _), (entry, joined)] = &info.checksums[..] else { return Vec::new() };
    let value = (1..).zip(joined.split(',')).find(|(n, _)| *n == number && entry == ENTRY);
    value.map(|(_, value)| (algorithm.clone(), value.to_string())).into_iter().collect()
}
