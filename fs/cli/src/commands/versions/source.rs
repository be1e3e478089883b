//! Where the pages of `holdfast versions` come from: the administration API, or else the mount, which serves any user.

use crate::args::versions::Subject;
use crate::bucket_path::{self, Connected, Nearest};
use crate::table::escaped;
use anyhow::{Context, bail, ensure};
use holdfast_fs_daemon::api;
use holdfast_objstore_base::clock::Clock;
use holdfast_objstore_base::real::RealClock;
use holdfast_objstore_proto::meta::{RestoreTarget, UserReply, UserRequest, VERSIONS_PIECE_BYTES, VersionRestore, XATTR_VERSIONS_PREFIX};
use std::ffi::{CString, OsStr};
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

/// In hex, this many bytes fit into the name of an attribute.
const REQUEST_PIECE_BYTES: usize = 96;

pub enum Source {
    Cluster(Connected),
    Mount(Channel),
}

/// `fs/fuse/src/vfs/versions.rs` describes the protocol.
pub struct Channel {
    place: Nearest,
    directory: CString,
    token: u64,
}

pub async fn connect(subject: &Subject) -> anyhow::Result<Connected> {
    outside_snapshots(bucket_path::connect(&subject.path, subject.bucket.clone(), &subject.of, "the versions").await?, subject)
}

fn outside_snapshots(place: Connected, subject: &Subject) -> anyhow::Result<Connected> {
    ensure!(place.snapshot.is_none(), "{} is in a snapshot; give its path in the bucket", subject.path.display());
    Ok(place)
}

impl Source {
    pub async fn open(subject: &Subject) -> anyhow::Result<Self> {
        let Subject { path, bucket, of, .. } = subject;
        let refusal = match bucket_path::connect(path, bucket.clone(), of, "the versions").await {
            Ok(place) => return outside_snapshots(place, subject).map(Self::Cluster),
            Err(error) => error,
        };
        if bucket.is_none()
            && !of.names_cluster()
            && bucket_path::split_bucket(path).is_none()
            && let Some(place) = bucket_path::nearest_directory(path)
        {
            let channel = Channel { directory: CString::new(place.directory.as_os_str().as_bytes())?, place, token: 0 };
            // A mount of an earlier release knows no such attribute.
            if channel.get("next").is_err_and(|error| error.raw_os_error() == Some(libc::ESTALE)) {
                return Ok(Self::Mount(channel));
            }
        }
        Err(refusal)
    }

    pub fn name(&self) -> String {
        match self {
            Self::Cluster(place) => format!("{}:/{}", place.bucket, escaped(&place.path)),
            Self::Mount(Channel { place, .. }) => escaped(place.directory.join(&place.rest).components().as_path().as_os_str().as_bytes()),
        }
    }

    /// One page of a restore, or without one of the listing.
    pub async fn page(&mut self, restore: Option<VersionRestore>, after: Option<Vec<u8>>) -> anyhow::Result<api::VersionsPage> {
        let Connected { client, bucket, path, .. } = match self {
            Self::Cluster(place) => place,
            Self::Mount(channel) => return channel.page(restore, after.is_none()),
        };
        let Some(VersionRestore { target, overwrites, is_dry_run }) = restore else {
            return client.call(api::ListVersionsRequest { bucket: bucket.clone(), path: path.clone(), after }).await;
        };
        let mut request = api::RestoreVersionsRequest {
            bucket: bucket.clone(),
            path: path.clone(),
            after,
            overwrite: overwrites,
            dry_run: is_dry_run,
            all_outcomes: true,
            ..Default::default()
        };
        let version_id = match target {
            RestoreTarget::Last => None,
            RestoreTarget::Version(id) => Some(id.to_string()),
            RestoreTarget::All | RestoreTarget::At(_) | RestoreTarget::Ago(_) => {
                request.at_ns = if let RestoreTarget::At(ns) = target { Some(ns) } else { None };
                request.ago_ns = if let RestoreTarget::Ago(ns) = target { Some(ns) } else { None };
                return client.call(request).await;
            }
        };
        client.call(api::RestoreSelectedVersionsRequest { request: Some(request), last: version_id.is_none(), version_id }).await
    }
}

impl Channel {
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

    fn begin(&mut self, restore: Option<VersionRestore>) -> io::Result<()> {
        self.token = RealClock.boot_ns() ^ (u64::from(std::process::id()) << 40);
        let request = UserRequest { path: self.place.rest.as_os_str().as_bytes().to_vec().into(), restore };
        for piece in request.encode().chunks(REQUEST_PIECE_BYTES) {
            self.get(&piece.iter().fold("add.".to_string(), |verb, byte| verb + &format!("{byte:02x}")))?;
        }
        if restore.is_some_and(|restore| !restore.is_dry_run) {
            let name = self.name("allow")?;
            // SAFETY: the three strings end with NUL, and the value has one byte before that.
            if unsafe { libc::setxattr(self.directory.as_ptr(), name.as_ptr(), c"1".as_ptr().cast(), 1, 0) } != 0 {
                return Err(io::Error::last_os_error());
            }
        }
        Ok(())
    }

    fn page(&mut self, restore: Option<VersionRestore>, is_first: bool) -> anyhow::Result<api::VersionsPage> {
        let refusal = format!("the mount of {} has refused the request", self.place.directory.display());
        if is_first {
            self.begin(restore).context(refusal.clone())?;
        }
        let mut bytes = Vec::new();
        loop {
            let piece = self.get("next").context(refusal.clone())?;
            bytes.extend(piece.iter().skip(1));
            if piece.first() != Some(&1) {
                break;
            }
        }
        match UserReply::decode(&bytes).context("the mount's answer is malformed")? {
            UserReply::Failed(why) => bail!("{why}"),
            UserReply::Page { mut entries, is_last } => {
                for entry in &mut entries {
                    entry.path = self.place.on_mount.join(OsStr::from_bytes(&entry.path)).into_os_string().into_vec().into();
                }
                Ok(api::VersionsPage::of(entries, (!is_last).then(Vec::new)))
            }
        }
    }
}
