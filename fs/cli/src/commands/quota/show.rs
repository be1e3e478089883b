//! `holdfast quota show`: asks a mount for the caller's quotas. Any user may do that.

use super::owners::{describe, is_full};
use crate::args::duration::counted;
use crate::output::human;
use crate::table::{or_dash, print_json, render};
use anyhow::{Context, bail};
use holdfast_fs_daemon::api;
use holdfast_objstore_proto::meta::XATTR_QUOTA;
use std::ffi::CString;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The kernel's limit for the value of an attribute.
const VALUE_BYTES_MAX: usize = 64 << 10;

pub fn run(path: &Path, json: bool) -> anyhow::Result<()> {
    let value = match read(path) {
        Err(error) if matches!(error.raw_os_error(), Some(libc::EOPNOTSUPP | libc::ENODATA)) => {
            bail!("{} is not on a Holdfast mount that shows quotas; that needs a tree", path.display())
        }
        value => value.with_context(|| format!("cannot read the quotas at {}", path.display()))?,
    };
    let malformed = "the mount's answer is malformed";
    if json {
        return print_json(&serde_json::from_slice::<serde_json::Value>(&value).context(malformed)?);
    }

    let quotas: Vec<api::OwnerQuota> = serde_json::from_slice(&value).context(malformed)?;
    let whole: Vec<api::Quota> = serde_json::from_slice(&value).context(malformed)?;
    if quotas.is_empty() {
        println!("no quota applies at {}", path.display());
        return Ok(());
    }
    let row = |q: &api::OwnerQuota| {
        let limits = q.quota.unwrap_or_default();
        let note = if is_full(q) { "(full)" } else { "" };
        vec![describe(q), human(q.bytes), or_dash(limits.bytes.map(human)), q.files.to_string(), or_dash(limits.files), note.into()]
    };
    print!("{}", render(&["QUOTA", ">USED", ">LIMIT", ">FILES", ">LIMIT", ""], quotas.iter().map(row)));
    whole.iter().filter_map(explain_versions).for_each(|text| println!("{text}"));
    Ok(())
}

/// Only the row of a bucket has versions.
fn explain_versions(quota: &api::Quota) -> Option<String> {
    let versions = quota.versions.as_ref()?;
    let taken = format!("{} in {}", human(versions.bytes()), counted(versions.files(), "file"));

    Some(if quota.quota?.live_only() {
        format!("old versions take another {taken}, which the quota leaves out")
    } else {
        format!(
            "old versions take {taken} of the bucket's usage, and deleting files frees none of it\n\
             an administrator can leave them out with `holdfast quota set BUCKET --live-only`"
        )
    })
}

fn read(path: &Path) -> io::Result<Vec<u8>> {
    let path = CString::new(path.as_os_str().as_bytes())?;
    let name = CString::new(XATTR_QUOTA)?;
    let mut value = vec![0_u8; VALUE_BYTES_MAX];

    // SAFETY: both strings end with NUL, and the buffer has the given length.
    let len = unsafe { libc::getxattr(path.as_ptr(), name.as_ptr(), value.as_mut_ptr().cast(), value.len()) };
    value.truncate(usize::try_from(len).map_err(|_| io::Error::last_os_error())?);
    Ok(value)
}
