//! Keeps the backup of another cluster from being overwritten. It may be the last one of a cluster whose disks are missing.

use super::cluster_file;
use anyhow::Context;
use holdfast_meta_server::image::Reader;
use std::fs::File;
use std::io::BufReader;
use std::path::{Path, PathBuf};

/// Renames `existing` and its cluster file if it is a backup of another cluster than `new` is. No file is replaced.
pub(super) fn move_aside(existing: &Path, new: &Path) -> anyhow::Result<()> {
    let Some(cluster) = cluster_of(existing).filter(|cluster| Some(*cluster) != cluster_of(new)) else { return Ok(()) };

    let name = |attempt: u32| {
        let mut name = existing.as_os_str().to_owned();
        name.push(format!(".{:08x}", cluster >> 96));
        if attempt > 1 {
            name.push(format!(".{attempt}"));
        }
        PathBuf::from(name)
    };
    let is_free = |path: &PathBuf| !path.exists() && !cluster_file(path).exists();
    let aside = (1..=u32::MAX).map(name).find(is_free).context("no name is free for the backup of another cluster")?;

    let rename = |from: &Path, to: &Path| std::fs::rename(from, to).with_context(|| format!("cannot rename {}", from.display()));
    rename(existing, &aside)?;
    if cluster_file(existing).exists() {
        rename(&cluster_file(existing), &cluster_file(&aside))?;
    }
    tracing::warn!("{} was a backup of another cluster ({cluster:032x}), and is kept as {}", existing.display(), aside.display());
    Ok(())
}

fn cluster_of(backup: &Path) -> Option<u128> {
    let reader = Reader::open(BufReader::new(File::open(backup).ok()?)).ok()?;
    Some(u128::from_be_bytes(reader.head().cluster))
}
