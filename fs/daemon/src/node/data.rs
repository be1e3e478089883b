//! The data thread: one runtime with one ring that holds /dev/fuse, the vfs, the metadata service with its log, and the OSDs.
//!
//! On a member of a networked cluster, the metadata has threads of its own (`member`).

use super::keys::links;
use super::{LocalNode, upkeep};
use crate::thread::{Helpers, Thread};
use anyhow::anyhow;
use holdfast_objstore_base::{exec, real};
use std::sync::Arc;
use std::thread::JoinHandle;
use tokio::sync::{oneshot, watch};

/// The data thread, from outside.
pub struct Data {
    pub node: Arc<LocalNode>,
    pub helpers: Arc<Helpers>,
    stop: watch::Sender<bool>,
    /// What serving came to.
    over: oneshot::Receiver<anyhow::Result<()>>,
    thread: JoinHandle<std::io::Result<()>>,
}

impl Data {
    /// Starts the data thread and runs `open` on it. Returns when the node is open.
    pub async fn start(open: impl AsyncFnOnce() -> anyhow::Result<Arc<LocalNode>> + Send + 'static) -> anyhow::Result<Data> {
        let (stop, stopped) = watch::channel(false);
        let (tell, told) = oneshot::channel();
        let (say, over) = oneshot::channel();
        let (helpers, maintenance) = (Arc::new(Helpers::default()), Thread::start("maintenance").await?);
        let load = helpers.load.clone();
        let thread = real::runtime::spawn_thread("data", move || async {
            let maintenance = maintenance;
            load.serve_here();
            exec::maintain_on(maintenance.handle.clone());
            drop(say.send(run(open().await, tell, stopped).await))
        })?;
        match told.await {
            Ok(started) => Ok(Data { node: started?, helpers, stop, over, thread }),
            Err(_) => Err(anyhow!("the data thread ended before it was ready")),
        }
    }

    /// Completes if the data thread dies.
    pub async fn died(&self) {
        self.stop.closed().await;
    }

    /// Closes the metadata and the OSDs.
    pub async fn stop(self) -> anyhow::Result<()> {
        self.stop.send_replace(true);
        let over = self.over.await;
        if let Some(ended) = real::runtime::part(self.thread).await {
            ended.map_err(|_| anyhow!("the data thread panicked"))??;
        }
        over?
    }
}

type Opened = anyhow::Result<Arc<LocalNode>>;

async fn run(opened: Opened, tell: oneshot::Sender<Opened>, mut stopped: watch::Receiver<bool>) -> anyhow::Result<()> {
    let node = opened.as_ref().ok().cloned();
    let (Ok(()), Some(node)) = (tell.send(opened), node) else { return Ok(()) };
    tokio::select! {
        // A closed channel means that the process is on its way out too.
        _ = stopped.wait_for(|s| *s) => {}
        _ = futures::future::join5(upkeep::watch(&node), upkeep::follow_growth(&node), node.storage.osds.watch.run(&*node), upkeep::scrub_after_damage(&node), node.mode.run(&node.osds)) => {}
        () = links::delete_ended(&node) => {}
    }
    node.close().await
}
