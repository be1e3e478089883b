//! A writer whose files are never changed or deleted, so the loss of any acknowledged write shows at the end.

use super::{Broken, World, stuck};
use crate::cluster::name;
use crate::content;
use bytes::Bytes;
use holdfast_fs_vfs::{Caller, CreateArgs, Error, LookupReply, OpenFlags, ROOT, ReadArgs, Vfs, WriteArgs};
use std::cell::{Cell, RefCell};

pub const BUCKET: &str = "ledger";
const CALLER: Caller = Caller { uid: 0, gid: 0, pid: 1 };

#[derive(Default)]
pub struct Ledger {
    begun: Cell<u32>,
    acknowledged: RefCell<Vec<u32>>,
}

/// The sizes take turns between coded stripes, whole copies and inline data.
fn contents(file: u32) -> Bytes {
    content::make(file, 0, [4, 136, 40, 136][file as usize % 4])
}

impl Ledger {
    /// Writes `count` files, all of which must succeed.
    pub async fn fill(&self, vfs: &Vfs, count: usize) -> Result<(), Broken> {
        for _ in 0..count {
            self.write(vfs).await.map_err(|e| ("availability", format!("writing a file: {e}")))?;
        }
        Ok(())
    }

    async fn write(&self, vfs: &Vfs) -> Result<(), Error> {
        self.begun.set(self.begun.get() + 1);
        let file = self.begun.get();
        let open = OpenFlags { flags: libc::O_RDWR | libc::O_CREAT | libc::O_EXCL, kill_suidgid: false };
        let created = vfs.create(CALLER, CreateArgs { parent: ROOT, name: name(&file.to_string()), mode: 0o644, open }).await?;
        let (node, handle, data) = (created.entry.attr.node, created.open.handle, contents(file));
        let direct = !file.is_multiple_of(4);

        let synced = async {
            vfs.write(WriteArgs {
                node,
                handle,
                offset: 0,
                data,
                append: false,
                direct,
                sync: false,
                kill_suidgid: false,
                from_cache: false,
            })
            .await?;
            vfs.fsync(handle, false).await
        };
        let synced = synced.await;

        vfs.release(handle);
        vfs.forget(&[(node, 1)]);
        synced.map(|_| self.acknowledged.borrow_mut().push(file))
    }

    /// Reads every acknowledged file through a new mount.
    pub async fn verify(&self, world: &World) -> Result<(), Broken> {
        let mount = world.mount("verifier", BUCKET).await?;
        let files = self.acknowledged.borrow().clone();
        for file in files {
            match read(&mount.vfs, file).await {
                Ok(data) if data == contents(file) => {}
                other => return Err(("durability", format!("acknowledged file {file} reads as {:?}", other.map(|data| data.len())))),
            }
        }
        mount.vfs.shutdown().await.map_err(stuck)
    }
}

async fn read(vfs: &Vfs, file: u32) -> Result<Vec<u8>, Error> {
    let LookupReply::Found(entry) = vfs.lookup(CALLER, ROOT, name(&file.to_string())).await? else { return Err(Error::NotFound) };
    let node = entry.attr.node;
    let handle = vfs.open(node, OpenFlags { flags: libc::O_RDONLY, kill_suidgid: false }).await?.handle;
    let data = vfs.read(ReadArgs { node, handle, offset: 0, len: 1 << 20 }).await;
    vfs.release(handle);
    Ok(data?.concat())
}
