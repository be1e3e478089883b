//! The steps on one directory. Its wrapped key is durable before its policy exists, so no crash leaves a policy without a key.

use super::mechanism::mechanism;
use super::wrapped::{Unusable, WrappedKey};
use anyhow::{Context, bail, ensure};
use holdfast_objstore_base::real::fscrypt::{self, KEY_BYTES, KeyId, Policy};
use holdfast_objstore_base::real::{mount_over, random_bytes};
use holdfast_objstore_external::WrappingKey;
use std::ffi::CStr;
use std::fs::{File, TryLockError};
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

const ATTRIBUTE: &CStr = c"user.holdfast.key";
/// More than any version needs.
const ATTRIBUTE_BYTES_MAX: usize = 1024;
/// Another process holds the lock for two syncs.
const LOCK_ATTEMPTS: u32 = 20;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// The directory whose attribute opens `path`. A directory inherits the policy of its parent, but not the attribute.
pub fn key_holder(path: &Path) -> PathBuf {
    let policy = |at: &Path| fscrypt::policy(&fscrypt::open_directory(at).ok()?).ok();
    let (Ok(real), own @ Some(Policy::V2(_))) = (path.canonicalize(), policy(path)) else { return path.into() };
    real.ancestors().take_while(|at| policy(at) == own).last().unwrap_or(path).into()
}

pub fn attribute(dir: &File) -> Result<WrappedKey, Unusable> {
    let mut value = [0; ATTRIBUTE_BYTES_MAX];
    // SAFETY: the descriptor is open, the name is a C string, and `value` has the stated size.
    let size = unsafe { libc::fgetxattr(dir.as_raw_fd(), ATTRIBUTE.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    match usize::try_from(size) {
        Ok(size) => WrappedKey::decode(&value[..size]),
        Err(_) if matches!(io::Error::last_os_error().raw_os_error(), Some(libc::ENODATA | libc::EOPNOTSUPP)) => Err(Unusable::Missing),
        Err(_) => Err(Unusable::Damaged),
    }
}

fn set_attribute(dir: &File, key: &WrappedKey) -> io::Result<()> {
    let value = key.encode();
    // SAFETY: the descriptor is open, the name is a C string, and `value` has the stated size.
    if unsafe { libc::fsetxattr(dir.as_raw_fd(), ATTRIBUTE.as_ptr(), value.as_ptr().cast(), value.len(), 0) } != 0 {
        return Err(io::Error::last_os_error());
    }
    dir.sync_all()
}

pub fn add_key(dir: &File, key: &[u8; KEY_BYTES]) -> anyhow::Result<KeyId> {
    match fscrypt::add_key(dir, key) {
        Err(error) if error.raw_os_error() == Some(libc::EDQUOT) => {
            bail!("this user has too many keys in the kernel; raise kernel.keys.maxkeys and kernel.keys.maxbytes")
        }
        added => added.context("the kernel refuses the key"),
    }
}

/// The lock lasts until the result is dropped.
fn open_locked(path: &Path) -> anyhow::Result<File> {
    let dir = fscrypt::open_directory(path)?;
    for _ in 0..LOCK_ATTEMPTS {
        match dir.try_lock() {
            Ok(()) => return Ok(dir),
            Err(TryLockError::WouldBlock) => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::Error(error)) => return Err(error.into()),
        }
    }
    bail!("another process has locked it")
}

/// Whether a directory without a policy needs one. It need not exist. The error says why it cannot get one.
pub fn needs_policy(path: &Path) -> anyhow::Result<bool> {
    let existing = path.ancestors().find(|at| at.is_dir()).context("it has no parent")?;
    match fscrypt::policy(&fscrypt::open_directory(existing)?)? {
        // A new directory inherits the policy of its parent.
        Policy::V1 | Policy::V2(_) => return Ok(false),
        Policy::Unsupported if mechanism(existing).is_some() => return Ok(false),
        Policy::Unsupported => {
            bail!("its filesystem has no encryption; for ext4, unmount it and run `tune2fs -O encrypt DEVICE`; put any other one on LUKS")
        }
        Policy::None => {}
    }
    if existing == path {
        let mount = mount_over(path)?;
        let is_root = mount.root == Path::new("/") && mount.at == path.canonicalize()?;
        ensure!(!is_root, "it is the root of a filesystem; use a subdirectory such as {}", path.join("holdfast").display());
        ensure!(std::fs::read_dir(path)?.next().is_none(), "it is not empty");
    }
    Ok(true)
}

/// Gives an empty directory a new key. It changes nothing if another process has just done so.
pub fn encrypt(path: &Path, key_file: &WrappingKey) -> anyhow::Result<()> {
    let dir = open_locked(path)?;
    if fscrypt::policy(&dir)? != Policy::None {
        return Ok(());
    }
    let mut key = [0; KEY_BYTES];
    random_bytes(&mut key);
    let id = add_key(&dir, &key)?;
    set_attribute(&dir, &WrappedKey::new(key_file, &key, id)).context("cannot store its key")?;
    fscrypt::set_policy(&dir, id).context("cannot set its policy")?;
    Ok(dir.sync_all()?)
}

/// Repairs the attribute, or replaces it after a change of the key file.
pub fn store_key(path: &Path, key: &WrappedKey) -> anyhow::Result<()> {
    let path = &key_holder(path);
    let dir = fscrypt::open_directory(path)?;
    if attribute(&dir).as_ref() == Ok(key) {
        return Ok(());
    }
    let dir = open_locked(path)?;
    ensure!(fscrypt::policy(&dir)? == Policy::V2(key.id), "another directory has taken its place");
    Ok(set_attribute(&dir, key)?)
}
