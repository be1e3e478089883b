//! Reads everything there is, while nothing else runs.

use super::{WHO, ino_of, split};
use crate::Broken;
use crate::content::{self, CELL};
use crate::history::PATHS;
use crate::history::{Audit, Found};
use holdfast_fs_vfs::{DirItem, LookupReply, NodeId, OpenFlags, ROOT, ReadArgs, Vfs};

fn lost(why: String) -> Broken {
    ("durability", why)
}

pub async fn look(vfs: &Vfs) -> Result<Audit, Broken> {
    let folder = super::folder(vfs).await.map_err(lost)?;
    let mut audit = Audit::default();
    let (root, inner) = (names(vfs, ROOT).await?, names(vfs, folder).await?);
    for (path, shown) in PATHS.iter().enumerate() {
        let (parent, name) = split(path, folder);
        let listed = if parent == ROOT { &root } else { &inner };
        let looked = vfs.lookup(WHO, parent, crate::cluster::name(name)).await;
        let node = match looked {
            Ok(LookupReply::Found(e)) => Some(e.attr.node),
            Ok(LookupReply::Absent { .. }) => None,
            Err(e) => return Err(lost(format!("{} cannot be looked up: {e}", shown))),
        };
        if listed.iter().any(|n| n == name) != node.is_some() {
            return Err(("namespace", format!("{}: the listing and the lookup disagree: {listed:?}, {node:?}", shown)));
        }
        let Some(node) = node else { continue };
        audit.names.insert(path, ino_of(node));
        let found = file(vfs, node).await.map_err(|(promise, why)| (promise, format!("{}: {why}", shown)))?;
        audit.files.insert(ino_of(node), found);
        vfs.forget(&[(node, 1)]);
    }
    for name in
        root.iter().filter(|n| !matches!(n.as_str(), "." | ".." | super::FOLDER) && !crate::search::OWN_DIRECTORIES.contains(&n.as_str()))
    {
        if !PATHS.contains(&name.as_str()) {
            return Err(("namespace", format!("a name nobody made: {name}")));
        }
    }
    Ok(audit)
}

pub(crate) async fn names(vfs: &Vfs, dir: NodeId) -> Result<Vec<String>, Broken> {
    let mut names = Vec::new();
    let mut fill = |item: &DirItem| {
        names.push(String::from_utf8_lossy(&item.name).into_owned());
        true
    };
    let read = vfs.readdir(dir, 0, &mut fill).await;
    read.map_err(|e| lost(format!("reading a folder: {e}")))?;
    Ok(names)
}

async fn file(vfs: &Vfs, node: NodeId) -> Result<Found, Broken> {
    let opened = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await;
    let handle = opened.map_err(|e| lost(format!("it cannot be opened: {e}")))?.handle;
    let attr = vfs.getattr(node, Some(handle)).await.map_err(|e| lost(format!("no attributes: {e}")))?.attr;
    let read = vfs.read(ReadArgs { node, handle, offset: 0, len: u32::try_from(attr.size).unwrap_or(u32::MAX) }).await;
    vfs.release(handle);
    let data = read.map_err(|e| lost(format!("it cannot be read: {e}")))?.concat();
    if data.len() as u64 != attr.size || !attr.size.is_multiple_of(CELL as u64) {
        return Err(("right bytes", format!("{} bytes read of {}", data.len(), attr.size)));
    }
    let cells = content::read(0, &data).map_err(|why| ("right bytes", why))?;
    Ok(Found { cells })
}
