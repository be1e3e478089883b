//! The objects below `PREFIX/recovery/`, which hold a copy of the metadata. Each is sealed or checksummed whole, together with its name.

use crate::Location;
use crate::cipher::TRAILER_BYTES;
use crate::format::Format;
use holdfast_objstore_base::checksum::crc32c_parts;

/// The largest object has the inline data of the metadata log, which is limited to 16 MiB.
pub(crate) const BYTES_MAX: u32 = 256 << 20;

pub(crate) fn key(location: &Location, name: &str) -> String {
    format!("{}recovery/{name}", location.prefix)
}

pub(crate) fn seal(format: &Format, name: &str, mut bytes: Vec<u8>) -> Vec<u8> {
    match format {
        Format::Encrypted(key) => key.recovery_cipher(name).seal(&[], &mut bytes),
        Format::Plain => bytes.extend(crc32c_parts(&[name.as_bytes(), &bytes]).to_le_bytes()),
    }
    bytes
}

pub(crate) fn open(format: &Format, name: &str, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
    let len = match format {
        Format::Encrypted(key) => key.recovery_cipher(name).open(&[], &mut bytes).then(|| bytes.len() - TRAILER_BYTES)?,
        Format::Plain => {
            let (content, checksum) = bytes.split_last_chunk()?;
            (crc32c_parts(&[name.as_bytes(), content]) == u32::from_le_bytes(*checksum)).then_some(content.len())?
        }
    };
    bytes.truncate(len);
    Some(bytes)
}
