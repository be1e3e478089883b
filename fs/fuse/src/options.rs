//! Mount options, as `mount(8)` hands them over with `-o`.

use holdfast_objstore_base::real::runtime::other_cores;
use holdfast_objstore_base::units::{KIB, MIB, parse_size};
use holdfast_objstore_proto::parity::Parity;
use std::path::PathBuf;

/// Which code talks to the kernel.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum Binding {
    /// Our own loop on `/dev/fuse`.
    Dev,
    /// The `fuser` crate.
    Fuser,
}

/// What a mount does once it has lost changes or locks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum OnLoss {
    Stop,
    Continue,
}

impl std::str::FromStr for OnLoss {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.trim().to_ascii_lowercase().as_str() {
            "stop" => Ok(Self::Stop),
            "continue" => Ok(Self::Continue),
            _ => Err("write stop or continue"),
        }
    }
}

/// How and where to mount.
#[derive(Debug, Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct MountOptions {
    pub mountpoint: PathBuf,
    /// The [`crate::AutomountPoint::link`] to mount on. `mountpoint` is then canonical, and must not be walked.
    pub automount_link: Option<PathBuf>,
    /// What `df` and `/proc/mounts` show as the device.
    pub fsname: String,
    pub binding: Binding,
    pub read_only: bool,
    /// The token forbids changes by uid 0. No mount option sets or clears this.
    pub root_squash: bool,
    /// Users other than the mounting one may enter. Only fusermount3 needs to be told: a privileged mount always lets them.
    pub allow_other: bool,
    /// The kernel keeps file locks, so they apply only within this mount.
    pub local_lock: bool,
    /// Each change of a directory is durable when it returns.
    pub dirsync: bool,
    /// A process that has written to a file syncs it at `close`. As `dirsync`, except that a new file waits for that.
    pub syncclose: bool,
    /// The name of the directory of snapshots at the root, if the mount has one.
    pub snapdir: Option<String>,
    /// The names that lead from the bucket's root to the directory to mount.
    pub subdir: Vec<String>,
    /// The snapshot to mount instead of the bucket.
    pub snapshot: Option<String>,
    /// The kernel checks permissions by mode, owner and group.
    pub default_permissions: bool,
    pub suid: bool,
    pub dev: bool,
    pub exec: bool,
    /// Paths may lead through symbolic links.
    pub symfollow: bool,
    /// Each write is durable when it returns. It implies `dirsync`.
    pub sync: bool,
    pub atime: bool,
    /// Refuse to mount unless sync(2) reaches the filesystem, and let an unmount wait through an outage.
    pub syncfs: bool,
    /// Do nothing for sync(2). Without either option, the mount chooses its [`crate::SyncCover`].
    pub nosyncfs: bool,
    /// The process that supervises this one.
    #[serde(skip)]
    pub supervisor: Option<u32>,
    /// Bytes of the largest WRITE and READ: 128 KiB to 1 MiB, whole pages.
    pub max_write: u32,
    /// Bytes the kernel reads ahead in its page cache.
    pub read_ahead: u32,
    /// Asynchronous requests in flight at once.
    pub max_background: u16,
    /// Threads that serve requests. The default depends on the binding and the cores.
    pub threads: Option<u16>,
    /// A large direct write is answered before the devices have it.
    pub write_behind: bool,
    /// On a remote mount, read-write descriptors use the page cache.
    pub cache_rw: bool,
    /// Who supplies the parity of a remote mount's stripes.
    pub parity: Parity,
    /// The serving thread may move to the core of a lone caller.
    pub colocate: bool,
    /// Options such as `context="…"`, as the kernel takes them.
    pub selinux: Vec<String>,
    /// The mount is for containers. Programs outside of them, such as kubelet, get an error instead of waiting in an outage.
    pub for_containers: bool,
    /// Replaces the process's `--on-loss`.
    pub on_loss: Option<OnLoss>,
}

/// The range of `max_write`, bytes.
pub const MAX_WRITE_RANGE: std::ops::RangeInclusive<u32> = (128 * KIB as u32)..=(MIB as u32);

impl Default for MountOptions {
    fn default() -> Self {
        Self {
            mountpoint: PathBuf::new(),
            automount_link: None,
            fsname: "holdfast".into(),
            binding: Binding::Dev,
            read_only: false,
            root_squash: false,
            allow_other: false,
            local_lock: false,
            dirsync: false,
            syncclose: false,
            snapdir: Some(".snapshots".into()),
            subdir: Vec::new(),
            snapshot: None,
            default_permissions: true,
            suid: false,
            dev: false,
            exec: true,
            symfollow: true,
            sync: false,
            atime: true,
            syncfs: false,
            nosyncfs: false,
            supervisor: None,
            max_write: MIB as u32,
            read_ahead: MIB as u32,
            max_background: 128,
            threads: None,
            write_behind: true,
            cache_rw: false,
            parity: Parity::Auto,
            colocate: true,
            selinux: Vec::new(),
            for_containers: false,
            on_loss: None,
        }
    }
}

impl MountOptions {
    /// The defaults, at `mountpoint`.
    pub fn at(mountpoint: impl Into<PathBuf>) -> Self {
        Self { mountpoint: mountpoint.into(), ..Self::default() }
    }

    /// The SELinux options, each after a comma. A kernel without an SELinux policy would refuse them, so it gets none.
    pub(crate) fn selinux_for_kernel(&self) -> String {
        let has = |file: &str, word: &str| std::fs::read_to_string(file).is_ok_and(|text| text.contains(word));
        let is_enabled = || has("/proc/filesystems", "selinuxfs") && has("/proc/self/attr/current", ":");
        self.selinux.iter().filter(|_| is_enabled()).flat_map(|option| [",", option.as_str()]).collect()
    }

    /// The threads that [`crate::Mounted::run_with`] should get, beside the one that awaits it.
    pub fn helper_threads(&self) -> usize {
        match self.binding {
            Binding::Dev => self.threads.map_or(other_cores(), |threads| usize::from(threads) - 1),
            Binding::Fuser => 0,
        }
    }
}

/// Parses a comma-separated option string over the defaults. The error is a sentence for the user.
pub fn parse_options(text: &str) -> Result<MountOptions, String> {
    let mut o = MountOptions::default();
    for option in split(text).into_iter().map(str::trim).filter(|s| !s.is_empty()) {
        let (key, value) = match option.split_once('=') {
            Some((k, v)) => (k, Some(v)),
            None => (option, None),
        };
        match value {
            None => set_flag(&mut o, key)?,
            Some(value) => set_value(&mut o, key, value)?,
        }
    }
    o.dirsync |= o.sync;
    Ok(o)
}

/// An SELinux context in double quotes may contain commas.
pub(crate) fn split(text: &str) -> Vec<&str> {
    let (mut options, mut start) = (Vec::new(), 0);
    for (comma, _) in text.match_indices(',') {
        let option = &text[start..comma];
        if option.split_once("context=\"").is_none_or(|(_, label)| label.contains('"')) {
            options.push(option);
            start = comma + 1;
        }
    }
    options.push(&text[start..]);
    options
}

fn set_flag(o: &mut MountOptions, key: &str) -> Result<(), String> {
    match key {
        "rw" => o.read_only = false,
        "ro" => o.read_only = true,
        "dev" => o.dev = true,
        "nodev" => o.dev = false,
        "suid" => o.suid = true,
        "nosuid" => o.suid = false,
        "symfollow" => o.symfollow = true,
        "nosymfollow" => o.symfollow = false,
        "sync" => o.sync = true,
        "async" => o.sync = false,
        "exec" => o.exec = true,
        "noexec" => o.exec = false,
        "atime" => o.atime = true,
        "noatime" => o.atime = false,
        "syncfs" => (o.syncfs, o.nosyncfs) = (true, false),
        "nosyncfs" => (o.syncfs, o.nosyncfs) = (false, true),
        "allow_other" => o.allow_other = true,
        "default_permissions" => o.default_permissions = true,
        "dirsync" => o.dirsync = true,
        "syncclose" => o.syncclose = true,
        "write_behind" => o.write_behind = true,
        "nowrite_behind" => o.write_behind = false,
        "cache_rw" => o.cache_rw = true,
        "nocache_rw" => o.cache_rw = false,
        "colocate" => o.colocate = true,
        "nocolocate" => o.colocate = false,
        "x-holdfast.containers" => o.for_containers = true,
        "nosnapdir" => o.snapdir = None,
        "snapdir" => o.snapdir = MountOptions::default().snapdir,
        "local_lock" => o.local_lock = true,
        "defaults" | "_netdev" | "acl" | "user_xattr" | "silent" | "loud" | "iversion" | "noiversion" | "mand" | "nomand" => {}
        // Access times follow `relatime`, are committed late, and exist only for files.
        "relatime" | "norelatime" | "strictatime" | "nostrictatime" | "lazytime" | "nolazytime" | "diratime" | "nodiratime" => {}
        // What mount(8) itself acts on.
        "auto" | "noauto" | "user" | "nouser" | "users" | "owner" | "group" | "nofail" => {}
        x if x.starts_with("x-") => {}
        "retry" => return Err("mount option 'retry' works only in /etc/fstab and with `mount -t holdfast`".into()),
        "root_squash" | "root-squash" | "rootsquash" => {
            return Err(format!("'{key}' is not a mount option: mount with a token of `holdfast token create --root-squash`"));
        }
        _ => return Err(format!("unknown mount option '{key}'")),
    }
    Ok(())
}

fn set_value(o: &mut MountOptions, key: &str, value: &str) -> Result<(), String> {
    match key {
        "fsname" => return Err("mount option 'fsname' cannot be given: the source of a mount says which cluster it is of".into()),
        "binding" => {
            o.binding = match value {
                "dev" => Binding::Dev,
                "fuser" => Binding::Fuser,
                _ => return Err(format!("mount option 'binding' is 'dev' or 'fuser', not '{value}'")),
            }
        }
        "max_write" => {
            let n = size(key, value)?;
            if !MAX_WRITE_RANGE.contains(&n) || !n.is_multiple_of(4096) {
                return Err(format!("mount option 'max_write' is from 128K to 1M in whole pages, not '{value}'"));
            }
            o.max_write = n;
        }
        "snapdir" | "snapshot" if matches!(value, "" | "." | "..") || value.len() > 255 || value.contains(['/', '\0']) => {
            return Err(format!("mount option '{key}' needs a file name without a slash, not '{value}'"));
        }
        "snapdir" => o.snapdir = Some(value.into()),
        "snapshot" => o.snapshot = Some(value.into()),
        "on_loss" | "on-loss" => o.on_loss = Some(value.parse().map_err(|why| format!("mount option '{key}': {why}"))?),
        "parity" => o.parity = value.parse().map_err(|why| format!("mount option '{key}': {why}"))?,
        "subdir" => o.subdir = subdir(value)?,
        "read_ahead" => o.read_ahead = size(key, value)?,
        "max_background" => o.max_background = count(key, value)?,
        "threads" => {
            o.threads = Some(count(key, value)?);
            if o.threads > Some(64) {
                return Err(format!("mount option 'threads' is from 1 to 64, not '{value}'"));
            }
        }
        "context" | "fscontext" | "defcontext" | "rootcontext" => {
            let label = value.strip_prefix('"').and_then(|rest| rest.strip_suffix('"')).unwrap_or(value);
            if !(1..=512).contains(&label.len()) || !label.chars().all(|c| c.is_ascii_alphanumeric() || "_.:,-".contains(c)) {
                return Err(format!("mount option '{key}' needs an SELinux context, not '{value}'"));
            }
            o.selinux.push(format!("{key}=\"{label}\""));
        }
        "user" | "comment" => {}
        x if x.starts_with("x-") => {}
        _ => return Err(format!("unknown mount option '{key}'")),
    }
    Ok(())
}

/// Accepts leading, trailing and repeated slashes.
fn subdir(path: &str) -> Result<Vec<String>, String> {
    let names: Vec<String> = path.split('/').filter(|name| !matches!(*name, "" | ".")).map(String::from).collect();
    // An empty value is usually an unset variable, and would mount the whole bucket.
    if path.is_empty() || path.len() > 4095 || names.iter().any(|name| name == ".." || name.len() > 255 || name.contains('\0')) {
        return Err(format!("'subdir' needs a path within the bucket, without '..', not '{path}'"));
    }
    Ok(names)
}

fn size(key: &str, value: &str) -> Result<u32, String> {
    let n = parse_size(value).map_err(|e| format!("mount option '{key}': {e}"))?;
    u32::try_from(n).map_err(|_| format!("mount option '{key}': '{value}' is too large"))
}

fn count(key: &str, value: &str) -> Result<u16, String> {
    match value.parse() {
        Ok(n) if n > 0 => Ok(n),
        _ => Err(format!("mount option '{key}' needs a number from 1 to 65535, not '{value}'")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_mount_8_passes_is_taken_and_what_is_unknown_is_refused() {
        let o = parse_options(
            "rw,nosuid,nodev,noexec,noatime,_netdev,noauto,user,nofail,defaults,x-systemd.automount,x-a=b,binding=fuser,max_write=256K,threads=8",
        )
        .unwrap();
        assert_eq!((o.binding, o.max_write, o.threads), (Binding::Fuser, 256 << 10, Some(8)));
        assert!(!o.read_only && !o.suid && !o.dev && !o.exec && !o.atime);
        let o = parse_options("ro,suid,dev,read_ahead=4M").unwrap();
        assert!(o.read_only && o.suid && o.dev && o.read_ahead == 4 << 20);
        assert_eq!(parse_options("subdir=/teams//./ml/").unwrap().subdir, ["teams", "ml"]);
        assert_eq!(parse_options("parity= Nodes").unwrap().parity, Parity::Nodes);
        assert_eq!(parse_options("").unwrap(), MountOptions::default());
        let o = parse_options(r#"context="u:r:t:s0:c1,c2",ro,rootcontext=u:r:t:s0"#).unwrap();
        assert!(o.read_only && o.selinux == [r#"context="u:r:t:s0:c1,c2""#, r#"rootcontext="u:r:t:s0""#]);
        for bad in [
            "context=",
            "context=\"u:r:t,suid",
            "frobnicate",
            "ro=1",
            "binding=libfuse",
            "max_write=4K",
            "max_write=2M",
            "max_write=130000",
            "threads=0",
            "on_loss=ignore",
            "parity=2",
            "snapdir=",
            "snapdir=a/b",
            "snapshot=",
            "subdir=",
            "subdir=a/../b",
            "max_background=x",
            "fsname=cluster",
            "a=b",
        ] {
            assert!(parse_options(bad).is_err(), "{bad}");
        }
    }
}
