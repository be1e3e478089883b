//! The meaning of `--path`: a path from the root of the bucket, or a path on one of its mounts.
//!
//! | Typed | On a mount of the bucket | On another Holdfast mount | Elsewhere |
//! |---|---|---|---|
//! | `.`, `..`, `../x` | that place | refused | refused |
//! | `./x`, `/x` | that place | refused | from the root |
//! | `x` | that place, but see [`is_ambiguous`] | from the root | from the root |

use crate::args::Of;
use crate::args::OfMount;
use crate::prompt::Asking;
use crate::table::printable;
use anyhow::{Context, bail, ensure};
use holdfast_fs_daemon::admin::client::Client;
use holdfast_fs_daemon::admin::on_mount::{MountEntry, MountView};
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

pub struct Target<'a> {
    pub cluster: &'a Of,
    pub bucket: &'a str,
    /// The snapshot that the path is looked up in, if any.
    pub snapshot: Option<&'a str>,
}

/// The path from the bucket's root, which is empty for the whole bucket. The last component is not followed if it is a link on the mount.
pub async fn resolve(typed: Option<&OsStr>, target: Target<'_>, asking: Asking) -> anyhow::Result<Vec<u8>> {
    let Some(typed) = typed else { return Ok(Vec::new()) };
    // An unset shell variable must not select the whole bucket.
    ensure!(!typed.is_empty(), "--path is empty; leave it out for the whole bucket");

    let (path, from_root) = (Path::new(typed), typed.as_bytes().to_vec());
    let is_plain = matches!(path.components().next(), Some(Component::Normal(_)));
    let advice = || format!("cannot tell where --path {} lies in {}; give the path from the bucket's root", path.display(), target.bucket);

    let (view, place) = match locate(path, &target).await {
        Ok(Some(found)) => found,
        Ok(None) if path.has_root() => return Ok(from_root),
        Ok(None) if path.file_name().is_some() && !path.components().any(|name| name == Component::ParentDir) => return Ok(from_root),
        _ if is_plain => return Ok(from_root),
        Ok(None) => bail!("--path {} is not on a mount of {}; leave it out for the whole bucket", path.display(), target.bucket),
        Err(error) => return Err(error.context(advice())),
    };
    let on_mount = in_bucket(&view, &place);
    if is_plain && on_mount == path {
        return Ok(from_root);
    }

    let shown = |path: &Path| printable(&format!("{}:/{}", target.bucket, path.display()));
    if is_plain && is_ambiguous(path, &view, &on_mount, target.snapshot) {
        let [first, second] = [Path::new("/"), Path::new(".")].map(|start| start.join(path).display().to_string());
        if !asking.prefers_second(&format!("--path {}", path.display()), [(&shown(path), &first), (&shown(&on_mount), &second)])? {
            return Ok(from_root);
        }
    }

    let whole = if on_mount.as_os_str().is_empty() { ", the whole bucket" } else { "" };
    eprintln!("--path {} is {}{whole}", path.display(), shown(&on_mount));
    Ok(on_mount.into_os_string().into_vec())
}

/// A command's path in its bucket, with a connection to the cluster.
pub struct Connected {
    pub client: Client,
    pub bucket: String,
    pub snapshot: Option<String>,
    pub path: Vec<u8>,
}

/// `path` is on a mount, or is `BUCKET:/PATH`, or lies in `bucket`. `subject` names what a remote mount cannot tell by itself.
pub async fn connect(path: &Path, bucket: Option<String>, of: &OfMount, subject: &str) -> anyhow::Result<Connected> {
    if let Some((bucket, path)) = bucket.map(|bucket| (bucket, path.as_os_str().as_bytes())).or_else(|| split_bucket(path)) {
        let path = if path == b"." { &[] } else { path.strip_prefix(b"./").or(path.strip_prefix(b"/")).unwrap_or(path) };
        return Ok(Connected { client: of.target(None)?.connect().await?, bucket, snapshot: None, path: path.to_vec() });
    }
    let place = on_mount(path).await?;
    let point = place.point.display();
    let target =
        of.target(place.is_on_node.then_some(&place.point)).with_context(|| format!("the mount on {point} cannot see {subject}"))?;
    let mut client = target.connect().await?;
    ensure!(client.cluster_id().await? == place.cluster, "{point} is a mount of another cluster than {target}");
    Ok(Connected { client, bucket: place.bucket, snapshot: place.snapshot, path: place.path })
}

/// Reads `BUCKET:/PATH` and `s3://BUCKET/KEY`, unless a local file has that name.
pub fn split_bucket(path: &Path) -> Option<(String, &[u8])> {
    let typed = path.as_os_str().as_bytes();
    let (text, suffix) = typed.strip_prefix(b"s3://").map_or((typed, ":"), |rest| (rest, ""));
    let (first, rest) = text.split_at(text.iter().position(|byte| *byte == b'/').unwrap_or(text.len()));
    let bucket = str::from_utf8(first).ok()?.strip_suffix(suffix)?;
    path.symlink_metadata().is_err().then(|| (bucket.into(), rest))
}

/// A path on a mount, as the cluster knows it.
pub struct Place {
    pub cluster: String,
    pub point: PathBuf,
    /// A node serves the mount, and not a `holdfast mount` of its own.
    pub is_on_node: bool,
    pub bucket: String,
    pub snapshot: Option<String>,
    /// From the bucket's root.
    pub path: Vec<u8>,
}

/// The last component is not followed if it is a link on the mount.
pub async fn on_mount(path: &Path) -> anyhow::Result<Place> {
    ensure!(!path.as_os_str().is_empty(), "the path is empty");
    let absolute = std::path::absolute(path).context("the working directory is gone")?;
    let elsewhere = || format!("{} is not on a Holdfast mount; for a path in a bucket, add --bucket", path.display());
    let (mount, place) = place_on_mount(&absolute).with_context(elsewhere)?;
    let status = mount.status().await?;
    let view = mount.view(&status)?;
    let below_snapdir = view.snapdir.as_ref().and_then(|dir| place.strip_prefix(dir).ok()?.iter().next());
    Ok(Place {
        cluster: status["cluster"].as_str().unwrap_or_default().into(),
        point: mount.point().into(),
        is_on_node: status.get("connected").is_none(),
        snapshot: view.snapshot.clone().or(below_snapdir.map(|name| name.to_string_lossy().into())),
        path: in_bucket(&view, &place).into_os_string().into_vec(),
        bucket: view.bucket,
    })
}

/// The deepest directory of a mount that exists on the way to a path.
pub struct Nearest {
    pub directory: PathBuf,
    /// The directory's path from the mount point.
    pub on_mount: PathBuf,
    /// The path from the directory.
    pub rest: PathBuf,
}

/// It needs no rights in the cluster.
pub fn nearest_directory(path: &Path) -> Option<Nearest> {
    let (mount, place) = place_on_mount(&std::path::absolute(path).ok()?)?;
    let on_mount = place.ancestors().find(|above| mount.point().join(above).symlink_metadata().is_ok_and(|found| found.is_dir()))?;
    Some(Nearest { directory: mount.point().join(on_mount), on_mount: on_mount.into(), rest: place.strip_prefix(on_mount).ok()?.into() })
}

/// Whether a plain relative path that leads onto the mount may also start at the bucket's root. From outside the mount, it starts with the
/// way to the mount point, which is rarely a name in the bucket.
fn is_ambiguous(path: &Path, view: &MountView, on_mount: &Path, snapshot: Option<&str>) -> bool {
    let starts_outside = std::env::current_dir().is_ok_and(|dir| !dir.starts_with(&view.point));
    let Some(first) = path.iter().next().filter(|_| starts_outside && view.subdir.is_empty() && !on_mount.as_os_str().is_empty()) else {
        return true;
    };
    let has_first = |root: &Path| root.join(first).symlink_metadata().is_ok();
    let point = Path::new(&view.point);
    has_first(point) || snapshot.is_some_and(|name| view.snapdir.as_ref().is_none_or(|dir| has_first(&point.join(dir).join(name))))
}

/// The mount that `path` lies on, and the path from its mount point. An error if that is no mount of the target.
async fn locate(path: &Path, target: &Target<'_>) -> anyhow::Result<Option<(MountView, PathBuf)>> {
    let absolute = std::path::absolute(path).context("the working directory is gone")?;
    let Some((mount, place)) = place_on_mount(&absolute) else { return Ok(None) };
    let (status, point) = (mount.status().await?, mount.point().display());
    ensure!(status["cluster"] == target.cluster.connect().await?.cluster_id().await?, "{point} is a mount of another cluster");
    let view = mount.view(&status)?;
    ensure!(view.bucket == target.bucket, "{point} is a mount of the bucket {}", view.bucket);
    Ok(Some((view, place)))
}

/// The end of `path` may be missing, because it is what a restore brings back.
fn place_on_mount(path: &Path) -> Option<(MountEntry, PathBuf)> {
    let below = |existing: &Path| {
        let (mount, real) = (MountEntry::over(existing)?, existing.canonicalize().ok()?);
        let rest = path.strip_prefix(existing).ok().filter(|rest| !rest.components().any(|name| name == Component::ParentDir))?;
        let place = real.strip_prefix(mount.point()).ok()?.join(rest).components().collect();
        Some((mount, place))
    };
    let is_link = path.symlink_metadata().is_ok_and(|found| found.is_symlink());
    let existing = path.ancestors().skip(is_link.into()).find(|ancestor| ancestor.is_dir())?;
    below(existing).or_else(|| below(path))
}

/// A place below `.snapshots/NAME` stands for the same place in the bucket.
fn in_bucket(view: &MountView, place: &Path) -> PathBuf {
    let is_in_snapshot = view.snapdir.as_ref().is_some_and(|dir| place.starts_with(dir)) && place.iter().count() >= 2;
    view.subdir.iter().map(OsStr::new).chain(place.iter().skip(if is_in_snapshot { 2 } else { 0 })).collect()
}
