//! Clients that race each other on a few names, and the audit that follows them.

pub(crate) mod audit;
mod gateway;
mod hung;
mod machine;
mod mount;
mod tap;
mod tapped;
mod window;

pub use audit::look;
pub use gateway::{Backend, Gateway};
pub use hung::Hung;
pub use machine::Machine;
pub use mount::Mount;
pub use tap::{Pause, Point, Tap};
pub use tapped::Tapped;

use crate::history::PATHS;
use holdfast_fs_vfs::{Caller, LookupReply, MknodArgs, NodeId, ROOT, Vfs};
use holdfast_objstore_base::sim::Rng;
use holdfast_objstore_proto::InodeId;
use holdfast_objstore_proto::meta::Kind;

const WHO: Caller = Caller { uid: 0, gid: 0, pid: 1 };

/// The folder that some of the paths lie in.
const FOLDER: &str = "s";

/// The folder and the name of a path, given the folder's node.
fn split(path: usize, folder: NodeId) -> (NodeId, &'static str) {
    match PATHS[path].split_once('/') {
        Some((_, name)) => (folder, name),
        None => (ROOT, PATHS[path]),
    }
}

pub fn ino_of(node: NodeId) -> InodeId {
    InodeId(node.0)
}

/// The folder's node; it is made when it is not there.
pub async fn folder(vfs: &Vfs) -> Result<NodeId, String> {
    let name = crate::cluster::name(FOLDER);
    match vfs.lookup(WHO, ROOT, name.clone()).await.map_err(|e| format!("looking for the folder: {e}"))? {
        LookupReply::Found(e) => Ok(e.attr.node),
        LookupReply::Absent { .. } => {
            let args = MknodArgs { parent: ROOT, name, kind: Kind::Dir, mode: 0o755, rdev: 0 };
            let made = vfs.mknod(WHO, args).await.map(|e| e.attr.node);
            vfs.fsyncdir(ROOT).await.and(made).map_err(|e| format!("making the folder: {e}"))
        }
    }
}

fn any_path(rng: &mut Rng) -> usize {
    rng.below(PATHS.len() as u64) as usize
}

/// Gives way to others, sometimes for a while.
async fn think(rng: &mut Rng) {
    match rng.below(6) {
        0 => tokio::time::sleep(std::time::Duration::from_millis(1 + rng.below(50))).await,
        1 => tokio::time::sleep(std::time::Duration::from_millis(rng.below(3000))).await,
        _ => tokio::task::yield_now().await,
    }
}
