//! The kernel's encryption of directories, as its `Documentation/filesystems/fscrypt.rst` describes it. No call needs privileges.
//!
//! A directory with a policy is locked until its key is added to the filesystem. While it is locked, its names are listed encrypted,
//! and every real name gives `ENOENT`. `fs/daemon` decides where the keys come from.

use std::ffi::CString;
use std::fs::{File, OpenOptions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

pub const KEY_BYTES: usize = 64;

/// The kernel derives it from a key, and stores it in the policy.
pub type KeyId = [u8; 16];

const SET_POLICY: u32 = 0x800C_6613;
const GET_POLICY_EX: u32 = 0xC009_6616;
const ADD_KEY: u32 = 0xC050_6617;
const GET_KEY_STATUS: u32 = 0xC080_661A;
const KEY_SPEC_IDENTIFIER: u32 = 2;
const KEY_STATUS_PRESENT: u32 = 2;
/// Version 2, contents by AES-256-XTS, names by AES-256-CTS and padded to 32 bytes.
const POLICY_HEAD: [u8; 8] = [2, 1, 4, 3, 0, 0, 0, 0];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Policy {
    /// The kernel or the filesystem has no encryption.
    Unsupported,
    None,
    V1,
    V2(KeyId),
}

/// How a [`super::RealDisk`] gets the keys of data directories. Every method blocks.
pub trait DirectoryKeys: Send + Sync {
    /// Unlocks the locked directory that `path` is, or lies in. The error is the errno that reads there then report.
    fn unlock(&self, path: &Path) -> Result<(), i32>;
    /// Prepares an existing directory for its first file, or fails with the reason.
    fn prepare(&self, dir: &Path) -> Result<(), String>;
    /// Whether a plain directory has taken the place of an encrypted one.
    fn is_exposed(&self, dir: &Path) -> bool;
}

/// `argument` must be as large as the structure of `request`.
fn ioctl(file: &File, request: u32, argument: &mut [u8]) -> io::Result<()> {
    // SAFETY: the descriptor is open, and each caller passes a buffer of the size that its request reads and writes.
    let result = unsafe { libc::ioctl(file.as_raw_fd(), request as _, argument.as_mut_ptr()) };
    if result == 0 { Ok(()) } else { Err(io::Error::last_os_error()) }
}

pub fn open_directory(dir: &Path) -> io::Result<File> {
    OpenOptions::new().read(true).custom_flags(libc::O_DIRECTORY).open(dir)
}

pub fn policy(dir: &File) -> io::Result<Policy> {
    // The size of the policy, and the policy.
    let mut argument = [0; 32];
    argument[..8].copy_from_slice(&24u64.to_ne_bytes());
    match ioctl(dir, GET_POLICY_EX, &mut argument) {
        Ok(()) if argument[8] == POLICY_HEAD[0] => Ok(Policy::V2(argument[16..].try_into().expect("an identifier has 16 bytes"))),
        Ok(()) => Ok(Policy::V1),
        Err(error) => match error.raw_os_error() {
            Some(libc::ENODATA) => Ok(Policy::None),
            Some(libc::EOPNOTSUPP | libc::ENOTTY | libc::ENOSYS | libc::EINVAL) => Ok(Policy::Unsupported),
            _ => Err(error),
        },
    }
}

/// Unlocks the directories with this key on the filesystem of `dir`, until it is unmounted.
pub fn add_key(dir: &File, key: &[u8; KEY_BYTES]) -> io::Result<KeyId> {
    // A key specifier of 40 bytes, the key's size, 36 bytes of zeroes, and the key.
    let mut argument = [0; 80 + KEY_BYTES];
    argument[..4].copy_from_slice(&KEY_SPEC_IDENTIFIER.to_ne_bytes());
    argument[40..44].copy_from_slice(&(KEY_BYTES as u32).to_ne_bytes());
    argument[80..].copy_from_slice(key);
    ioctl(dir, ADD_KEY, &mut argument)?;
    Ok(argument[8..24].try_into().expect("an identifier has 16 bytes"))
}

/// The directory must be empty, and this user must have added the key.
pub fn set_policy(dir: &File, id: KeyId) -> io::Result<()> {
    ioctl(dir, SET_POLICY, &mut [&POLICY_HEAD[..], &id[..]].concat())
}

fn has_key(dir: &File, id: KeyId) -> io::Result<bool> {
    // A key specifier of 40 bytes, 24 bytes of zeroes, and the status.
    let mut argument = [0; 128];
    argument[..4].copy_from_slice(&KEY_SPEC_IDENTIFIER.to_ne_bytes());
    argument[8..24].copy_from_slice(&id);
    ioctl(dir, GET_KEY_STATUS, &mut argument)?;
    Ok(argument[64..68] == KEY_STATUS_PRESENT.to_ne_bytes())
}

/// `None` if the path cannot be examined.
pub fn is_encrypted(path: &Path) -> Option<bool> {
    let path = CString::new(path.as_os_str().as_bytes()).ok()?;
    // SAFETY: statx is plain data, and zero is a valid value of it.
    let mut stat: libc::statx = unsafe { std::mem::zeroed() };
    // SAFETY: the path is a C string, and `stat` is a valid place for the answer.
    let result = unsafe { libc::statx(libc::AT_FDCWD, path.as_ptr(), libc::AT_STATX_DONT_SYNC, libc::STATX_TYPE, &mut stat) };
    (result == 0).then_some(stat.stx_attributes & libc::STATX_ATTR_ENCRYPTED as u64 != 0)
}

/// Whether `path` is a locked directory, or would lie in one.
pub fn is_locked(path: &Path) -> bool {
    let Some((existing, true)) = path.ancestors().find_map(|at| Some((at, is_encrypted(at)?))) else { return false };
    let Ok(dir) = open_directory(existing) else { return false };
    match policy(&dir) {
        Ok(Policy::V2(id)) => has_key(&dir, id).is_ok_and(|is_present| !is_present),
        // Its key may be in a keyring of the process, which no ioctl sees.
        Ok(Policy::V1) => {
            let unnamed = OpenOptions::new().write(true).custom_flags(libc::O_TMPFILE).mode(0o600).open(existing);
            unnamed.is_err_and(|error| error.raw_os_error() == Some(libc::ENOKEY))
        }
        _ => false,
    }
}
