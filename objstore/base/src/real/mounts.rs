//! The kernel's mount table, read in one place.
//!
//! What always holds: a line that is not understood is left out; escapes are undone.
//! What it leaves out: mounting, and what a filesystem's options mean.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// One mounted filesystem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountLine {
    /// `major:minor` of the filesystem's device, the name of its bdi.
    pub device: String,
    /// The directory of the filesystem that the mount shows. It is `/` unless this is a bind mount.
    pub root: PathBuf,
    /// Where it is mounted.
    pub at: PathBuf,
    pub fs_type: String,
    /// What is mounted: a device in most cases.
    pub source: PathBuf,
    /// Options of the filesystem itself, separated by commas.
    pub super_options: String,
}

/// All mounts this process sees, in the order of the table: of two at one place the later hides the earlier.
pub fn mounts() -> std::io::Result<Vec<MountLine>> {
    Ok(parse_mounts(&String::from_utf8_lossy(&std::fs::read("/proc/self/mountinfo")?)))
}

/// The options, such as `rw,relatime`, of each mount of the filesystem with the device `major:minor`.
pub fn mount_options(device: &str) -> std::io::Result<Vec<String>> {
    let table = std::fs::read("/proc/self/mountinfo")?;
    let options = |line: &str| {
        let mut fields = line.split(' ');
        fields.nth(2).filter(|found| *found == device).and(fields.nth(2)).map(String::from)
    };
    Ok(String::from_utf8_lossy(&table).lines().filter_map(options).collect())
}

/// The mount that a path lies in, which must exist.
pub fn mount_over(path: &Path) -> std::io::Result<MountLine> {
    let real = path.canonicalize()?;
    covering(mounts()?, &real).ok_or_else(|| std::io::Error::other(format!("{} is on no mounted filesystem", real.display())))
}

fn covering(mounts: Vec<MountLine>, path: &Path) -> Option<MountLine> {
    let over = mounts.into_iter().filter(|m| path.starts_with(&m.at));
    // Of mounts at the same place the last hides the others; `max_by_key` returns the last of equals.
    over.max_by_key(|m| m.at.components().count())
}

/// `36 35 98:0 /root /at options … - fstype source superoptions`, with optional fields before the dash.
pub fn parse_mounts(mountinfo: &str) -> Vec<MountLine> {
    let line = |l: &str| {
        let (left, right) = l.split_once(" - ")?;
        let mut left = left.split(' ').skip(2);
        let device = left.next()?.to_string();
        let (root, at) = (unescape(left.next()?), unescape(left.next()?));
        let mut right = right.split(' ');
        let fs_type = right.next()?.to_string();
        let source = unescape(right.next()?);
        Some(MountLine { device, root, at, fs_type, source, super_options: right.next().unwrap_or_default().to_string() })
    };
    mountinfo.lines().filter_map(line).collect()
}

/// The table writes space, tab, newline and backslash as three octal digits.
fn unescape(text: &str) -> PathBuf {
    let (mut out, mut rest) = (Vec::with_capacity(text.len()), text.as_bytes());
    while let Some((&first, tail)) = rest.split_first() {
        let digits = tail.get(..3).filter(|_| first == b'\\').and_then(|d| std::str::from_utf8(d).ok());
        match digits.and_then(|d| u8::from_str_radix(d, 8).ok()) {
            Some(byte) => {
                out.push(byte);
                rest = &tail[3..];
            }
            None => {
                out.push(first);
                rest = tail;
            }
        }
    }
    PathBuf::from(OsStr::from_bytes(&out))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_read_with_their_escapes_and_nonsense_is_left_out() {
        let text = "36 35 0:52 / /mnt/a\\040b rw,noatime master:1 - fuse.holdfast holdfast:/d\\134 rw,user_id=0\n\
            40 1 8:1 / / rw - ext4 /dev/sda1 rw,discard\nnonsense\n\n1 2 3 - x\n";
        let m = parse_mounts(text);
        assert_eq!(m.len(), 2);
        let want = MountLine {
            device: "0:52".into(),
            root: "/".into(),
            at: "/mnt/a b".into(),
            fs_type: "fuse.holdfast".into(),
            source: "holdfast:/d\\".into(),
            super_options: "rw,user_id=0".into(),
        };
        assert_eq!(m[0], want);
        assert_eq!((m[1].fs_type.as_str(), m[1].super_options.as_str()), ("ext4", "rw,discard"));
        assert_eq!(unescape(r"\0"), PathBuf::from(r"\0"));
        assert_eq!(unescape(r"/a\"), PathBuf::from(r"/a\"));
    }

    #[test]
    fn the_mount_of_a_path_is_the_deepest_that_covers_it() {
        let table = "22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/vda rw\n\
            30 22 0:25 / /srv rw - tmpfs tmpfs rw\n\
            40 30 0:40 / /srv/my\\040mount rw,nosuid - fuse.holdfast holdfast rw,user_id=0\n";
        let at = |p: &str| covering(parse_mounts(table), Path::new(p)).unwrap();
        assert_eq!((at("/home/x").fs_type.as_str(), at("/srv/x").fs_type.as_str()), ("ext4", "tmpfs"));
        assert_eq!(at("/srv/my mount/a").fs_type, "fuse.holdfast");
        assert_eq!(at("/srvx").at, Path::new("/"));
    }

    #[test]
    fn this_process_has_a_root() {
        assert!(mounts().unwrap().iter().any(|m| m.at == std::path::Path::new("/")));
    }
}
