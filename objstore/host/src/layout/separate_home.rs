//! `--meta` beside data directories: the metadata's directory comes first, and holds no OSD.

use super::{Layout, absolute, examine, finish, read};
use anyhow::{bail, ensure};
use holdfast_objstore_base::real::RealDisk;
use holdfast_objstore_proto::Code;
use std::path::PathBuf;

/// Whether the arguments beside `--meta` are directories. A mistyped device must not become one.
pub fn has_separate_home(disk: &RealDisk, named: &[PathBuf], metas: &[PathBuf]) -> bool {
    let known = metas.iter().find_map(|meta| read(disk, &absolute(meta).ok()?).ok()?);
    let is_directory = |path: &PathBuf| path.is_dir() || !path.exists() && !crate::volatile::is_missing_device(path);
    match known {
        Some(file) => file.separate_home,
        None => !metas.is_empty() && !named.is_empty() && named.iter().all(is_directory),
    }
}

/// Like [`examine`]. Writes nothing.
pub fn examine_with_home(
    disk: &RealDisk,
    named: &[PathBuf],
    metas: &[PathBuf],
    code: Option<Code>,
    random: u128,
) -> anyhow::Result<Layout> {
    let [meta] = metas else { bail!("pass --meta once: the data directories hold the copies of the metadata; nothing was changed") };
    let (home, layout) = (absolute(meta)?, examine(disk, &[metas, named].concat(), None, code, random)?);
    if !layout.fresh {
        ensure!(
            layout.dirs.contains(&home),
            "this cluster keeps its metadata in {}, and --meta cannot move it; nothing was changed",
            layout.home().display()
        );
        if layout.home() != home {
            tracing::warn!("--meta {} is not used: the metadata is in {}", home.display(), layout.home().display());
        }
        return Ok(layout);
    }
    let Layout { code, mut places, .. } = examine(disk, named, None, code, random)?;
    places.iter_mut().for_each(|place| place.dir += 1);
    Ok(Layout { separate_home: true, ..finish(true, random, code, layout.dirs, places) })
}
