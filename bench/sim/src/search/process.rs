//! The layout of one process: its devices, and the `holdfast up` that may be running on them.

use crate::clock::SimClock;
use crate::cluster::{self, META_DEVICE, Running, Start};
use crate::devices::Devices;
use crate::history::End;
use crate::network::Network;
use crate::setup::Setup;
use crate::trace::Trace;
use crate::{Broken, Bug, stuck};
use holdfast_fs_vfs::MountGroup;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

/// A shutdown that takes longer is killed.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(120);

pub struct Process {
    setup: Setup,
    bug: Option<Bug>,
    clock: SimClock,
    trace: Arc<Trace>,
    devices: RefCell<Devices>,
    running: RefCell<Option<Rc<Running>>>,
    /// The mounts of the running process.
    pub group: RefCell<Option<Arc<MountGroup>>>,
    starts: Cell<u64>,
    /// The device with the metadata database.
    pub home: Cell<usize>,
    /// The newest command that an earlier start had applied.
    applied: Cell<u64>,
}

impl Process {
    /// Formats the devices. One more than the OSDs stays empty.
    pub async fn format(setup: Setup, bug: Option<Bug>, clock: SimClock, trace: Arc<Trace>) -> Result<Process, Broken> {
        let devices = Devices::new(setup.osds + 1, setup.seed, setup.pace, trace.clone());
        cluster::format(&setup, &devices, &clock).await.map_err(stuck)?;
        let (devices, (running, group, starts, applied)) = (devices.restart(End::Stopped, setup.seed).into(), Default::default());
        Ok(Process { setup, bug, clock, trace, devices, running, group, starts, home: META_DEVICE.into(), applied })
    }

    pub fn devices(&self) -> Devices {
        self.devices.borrow().clone()
    }

    pub fn running(&self) -> Option<Rc<Running>> {
        self.running.borrow().clone().filter(|running| !running.devices.power().is_off())
    }

    /// Returns without a running process if the power goes first. A lost database is rebuilt on `refuge`.
    pub async fn start(&self, refuge: usize) -> Result<(), Broken> {
        self.starts.set(self.starts.get() + 1);
        let (devices, start, Process { setup, bug, clock, trace, .. }) = (self.devices(), self.starts.get(), self);
        let network = Network::new(devices.count(), setup.seed ^ start, trace.clone());
        let at = Start { setup, devices: &devices, network: &network, clock, trace, bug: *bug, start, refuge };
        let Some(opened) = devices.power().during(Box::pin(Running::open(at))).await else { return Ok(()) };
        let running = opened.map_err(|why| ("Kept", why))?;
        let applied = running.service.status().applied;
        if applied < self.applied.get() {
            return Err((
                "log",
                format!("commands up to {} were applied, and the next start knows them up to {applied}", self.applied.get()),
            ));
        }
        self.home.set(running.home);
        self.group.replace(Some(MountGroup::new(running.budget.clone())));
        *self.running.borrow_mut() = Some(Rc::new(running));
        Ok(())
    }

    /// With `End::Stopped`, the caller has shut down the clients.
    pub async fn stop(&self, end: End) -> Result<(), Broken> {
        let (running, devices) = (self.running.take(), self.devices());
        if let Some(running) = &running {
            self.applied.set(running.service.status().applied);
            if end == End::Stopped {
                // With devices that fail, the end is like any other.
                let closed = devices.power().during(tokio::time::timeout(CLOSE_TIMEOUT, running.close())).await;
                self.trace.note(format_args!("the shutdown: {closed:?}"));
            }
        }
        let end = if devices.power().is_off() && end == End::Stopped { End::PowerCut } else { end };
        *self.devices.borrow_mut() = devices.restart(end, self.setup.seed ^ self.starts.get() << 8);
        let Some(running) = running else { return Ok(()) };
        tokio::spawn(running.abandon());
        running.network.fences.check().map_err(|why| ("fences", why))
    }
}
