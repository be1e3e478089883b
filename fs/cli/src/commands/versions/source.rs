//! Where the pages of `holdfast versions` come from: the administration API, or else the mount, which serves any user.

use crate::args::versions::Subject;
use crate::bucket_path::{self, Connected};
use crate::mount_channel::MountChannel;
use crate::table::escaped;
use anyhow::{Context, bail, ensure};
use holdfast_fs_daemon::api;
use holdfast_objstore_proto::meta::{Fate, HistoryEntry, Kind, Name, RestoreTarget, UserReply, UserRequest, VersionRestore};
use std::ffi::OsStr;
use std::io;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

pub enum Source {
    Cluster {
        place: Connected,
        /// A listing waits for no mount.
        committed_only: bool,
    },
    Mount(Channel),
}

pub struct Channel {
    mount: MountChannel,
    /// The last directory that a restore has left. Each page below an unreadable directory names it again.
    left: Option<(Name, Option<Fate>)>,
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
            Ok(place) => return outside_snapshots(place, subject).map(|place| Self::Cluster { place, committed_only: false }),
            Err(error) => error,
        };
        if of.names_cluster() { Err(refusal) } else { Channel::open(subject).map(Self::Mount).ok_or(refusal) }
    }

    /// The mount of the path, even for an administrator, and the existing directory that is nearest to the path.
    pub fn open_mount(subject: &Subject) -> Option<(Self, bucket_path::Nearest)> {
        Some((Self::Mount(Channel::open(subject)?), bucket_path::nearest_directory(&subject.path)?))
    }

    /// If the path is on a mount, only that mount commits its changes. Asking it for a page makes it do so.
    pub async fn open_for_listing(subject: &Subject) -> anyhow::Result<Self> {
        let mut source = Self::open(subject).await?;
        if let Self::Cluster { committed_only, .. } = &mut source {
            *committed_only = Channel::open(subject).is_some_and(|mut channel| channel.page(None, true).is_ok());
        }
        Ok(source)
    }

    pub fn name(&self) -> String {
        match self {
            Self::Cluster { place, .. } => format!("{}:/{}", place.bucket, escaped(&place.path)),
            Self::Mount(Channel { mount: MountChannel { place, .. }, .. }) => {
                escaped(place.directory.join(&place.rest).components().as_path().as_os_str().as_bytes())
            }
        }
    }

    /// One page of a restore, or without one of the listing.
    pub async fn page(&mut self, restore: Option<VersionRestore>, after: Option<Vec<u8>>) -> anyhow::Result<api::VersionsPage> {
        let (Connected { client, bucket, path, .. }, committed_only) = match self {
            Self::Cluster { place, committed_only } => (place, *committed_only),
            Self::Mount(channel) => return channel.page(restore, after.is_none()),
        };

        let Some(VersionRestore { target, overwrites, is_dry_run }) = restore else {
            return client.call(api::ListVersionsRequest { bucket: bucket.clone(), path: path.clone(), after, committed_only }).await;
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
            RestoreTarget::Copy { .. } => bail!("only a mount copies a version"),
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
    /// `None` unless the path is on a mount that serves versions.
    fn open(Subject { path, bucket, .. }: &Subject) -> Option<Self> {
        if bucket.is_some() {
            return None;
        }
        Some(Self { mount: MountChannel::open(path)?, left: None })
    }

    fn is_repeated(&mut self, entry: &HistoryEntry) -> bool {
        if entry.kind != Some(Kind::Dir) || !matches!(entry.fate, Some(Fate::Skipped | Fate::Kept)) {
            return false;
        }

        let is_covered = |(path, fate): &(Name, Option<Fate>)| *path == entry.path && [entry.fate, Some(Fate::Skipped)].contains(fate);
        let is_repeated = self.left.as_ref().is_some_and(is_covered);
        if !is_repeated {
            self.left = Some((entry.path.clone(), entry.fate));
        }
        is_repeated
    }

    fn begin(&mut self, restore: Option<VersionRestore>) -> io::Result<()> {
        let request = UserRequest { path: self.mount.place.rest.as_os_str().as_bytes().to_vec().into(), restore };
        self.mount.send(&request.encode())?;
        if restore.is_some_and(|restore| !restore.is_dry_run) {
            self.mount.allow()?;
        }
        Ok(())
    }

    fn page(&mut self, restore: Option<VersionRestore>, is_first: bool) -> anyhow::Result<api::VersionsPage> {
        let refusal = format!("the mount of {} has refused the request", self.mount.place.directory.display());
        if is_first {
            self.begin(restore).context(refusal.clone())?;
        }
        let bytes = self.mount.receive("next").context(refusal)?;
        match UserReply::decode(&bytes).context("the mount's answer is malformed")? {
            UserReply::Failed(why) => bail!("{why}"),
            UserReply::Page { mut entries, is_last } => {
                entries.retain(|entry| !self.is_repeated(entry));
                for entry in &mut entries {
                    entry.path = self.mount.place.on_mount.join(OsStr::from_bytes(&entry.path)).into_os_string().into_vec().into();
                }
                Ok(api::VersionsPage::of(entries, (!is_last).then(Vec::new)))
            }
        }
    }
}
