//! Asks a mount on behalf of any user, through attributes of a directory. `fs/fuse/src/vfs/versions.rs` describes the protocol.

use crate::bucket_path::{self, Nearest};
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::meta::{VERSIONS_PIECE_BYTES, XATTR_VERSIONS_PREFIX};
use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// In hex, this many bytes fit into the name of an attribute.
const REQUEST_PIECE_BYTES: usize = 96;

pub struct MountChannel {
    pub place: Nearest,
    directory: CString,
    token: u64,
}

impl MountChannel {
    /// `None` unless the path is on a mount of a tree.
    pub fn open(path: &Path) -> Option<Self> {
        if bucket_path::split_bucket(path).is_some() {
            return None;
        }

        let place = bucket_path::nearest_directory(path)?;
        let channel = Self { directory: CString::new(place.directory.as_os_str().as_bytes()).ok()?, place, token: 0 };
        // Only a Holdfast mount of a tree knows this attribute.
        channel.get("next").is_err_and(|error| error.raw_os_error() == Some(libc::ESTALE)).then_some(channel)
    }

    /// Begins a new exchange.
    pub fn send(&mut self, request: &[u8]) -> io::Result<()> {
        self.token = RealClock.boot_ns() ^ (u64::from(std::process::id()) << 40);
        for piece in request.chunks(REQUEST_PIECE_BYTES) {
            self.get(&piece.iter().fold("add.".to_string(), |verb, byte| verb + &format!("{byte:02x}")))?;
        }
        Ok(())
    }

    /// Lets the request change files.
    pub fn allow(&self) -> io::Result<()> {
        let name = self.name("allow")?;
        // SAFETY: the three strings end with NUL, and the value has one byte before that.
        if unsafe { libc::setxattr(self.directory.as_ptr(), name.as_ptr(), c"1".as_ptr().cast(), 1, 0) } != 0 {
            return Err(io::Error::last_os_error());
        }
        Ok(())
    }

    /// The next page, which the verb names.
    pub fn receive(&self, verb: &str) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        loop {
            let piece = self.get(verb)?;
            bytes.extend(piece.iter().skip(1));
            if piece.first() != Some(&1) {
                return Ok(bytes);
            }
        }
    }

    fn name(&self, verb: &str) -> io::Result<CString> {
        Ok(CString::new(format!("{XATTR_VERSIONS_PREFIX}{:x}.{verb}", self.token))?)
    }

    fn get(&self, verb: &str) -> io::Result<Vec<u8>> {
        let name = self.name(verb)?;
        let mut value = vec![0_u8; VERSIONS_PIECE_BYTES];
        // SAFETY: both strings end with NUL, and the buffer has the given length.
        let len = unsafe { libc::getxattr(self.directory.as_ptr(), name.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
        value.truncate(usize::try_from(len).map_err(|_| io::Error::last_os_error())?);
        Ok(value)
    }
}
