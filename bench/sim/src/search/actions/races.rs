//! All mounts of `home` and a gateway race each other on a few names. The checkers of histories judge that at the next audit.

use crate::clients::{self, Gateway};
use crate::history::{Answer, Audit, End, Life, Op};
use crate::search::feature::Feature;
use crate::search::model::HOME;
use crate::search::mounts::{MOUNTS, Mount};
use crate::search::plan::Values;
use crate::search::properties::told::{self, Failed, Refusal, Reports};
use crate::search::run::Run;
use crate::{Broken, checkers};
use futures::future::{join, join_all};
use holdfast_fs_vfs::{Error, Vfs};
use std::cell::{Cell, RefCell};
use std::rc::Rc;

/// More would leave the checker of names too many possibilities.
const RACES_PER_LIFE: u32 = 2;

#[derive(Default)]
pub struct Races {
    /// What the last audit found.
    begin: RefCell<Audit>,
    count: Cell<u32>,
    running: tokio::sync::Mutex<()>,
    /// Each mount that has raced since, with the number of its sessions that had ended before.
    mounts: RefCell<Vec<(Rc<Mount>, u64)>>,
    /// The names were replaced by a restore, so the next audit only adopts them.
    pub is_replaced: Cell<bool>,
}

pub async fn race(run: &Run, step: &Values) -> Result<(), Broken> {
    let (races, mut rng, calls) = (&run.races, step.rng(), step.get("calls"));
    let Some(_running) = races.running.try_lock().ok().filter(|_| races.count.get() < RACES_PER_LIFE) else { return Ok(()) };
    races.count.set(races.count.get() + 1);

    let mut users = Vec::new();
    for slot in 0..MOUNTS - 1 {
        if run.clients.running(slot).is_some_and(|mount| mount.place != HOME) {
            let values = Values(vec![("mount", slot as u64), ("place", HOME as u64)]);
            super::files::remount(run, &values).await?;
        }
        run.clients.wanted[slot].set(HOME);
        let Some(user) = run.user(slot).await.filter(|user| user.place == HOME) else { continue };
        races.mounts.borrow_mut().push((user.mount.clone(), user.vfs().sessions_ended()));
        // The directory is durable before the race.
        if matches!(user.mount.access.power.during(clients::folder(user.vfs())).await, Some(Ok(_))) {
            users.push((user, rng.next_u64()));
        }
    }

    let mounts = users.iter().map(|(user, seed)| {
        let (mount, recorder) = (&user.mount, run.recorder.with_power(user.mount.access.power.clone()));
        mount.access.power.during(async move {
            let Ok(client) = clients::Mount::new(mount.number, mount.vfs.clone(), recorder, *seed).await else { return };
            if step.is("contend") { client.contend(5 * calls).await } else { client.run(calls).await }
        })
    });

    let gateway = async {
        let (number, setup) = (run.clients.new_number(), &run.site(0).setup);
        let (_gate, (access, _)) = (run.gates[HOME].try_read().ok()?, run.connect(0, number).await.filter(|_| !users.is_empty())?);
        let backend = access.backend(setup, Default::default());
        let requests = async {
            let recorder = run.recorder.with_power(access.power.clone());
            let gateway = Gateway::new(number, backend, recorder, run.coverage.clone(), rng.next_u64()).await.ok()?;
            let door = gateway.door();
            gateway.run(calls).await;
            door.close().await;
            Some(())
        };
        access.power.during(requests).await;
        access.end();
        Some(())
    };

    // Each call writes at most 300 KiB, and may leave a file that compaction copies.
    let bytes_max = 15 * calls * (150 << 10);
    run.model.borrow_mut().written[0] += bytes_max;
    join(join_all(mounts), Box::pin(gateway)).await;

    // The history lacks the uploads that broke off.
    let needed = 2 * run.recorder.written_bytes() + calls * (300 << 10);
    run.space[0].unneeded.update(|bytes| bytes + bytes_max.saturating_sub(needed));
    run.effect(HOME, Feature::Races);
    Ok(())
}

/// Judges the races since the last audit. Every mount that is still running has been synced, unless `is_synced` is false.
pub async fn judge(run: &Run, auditor: &Vfs, is_synced: bool) -> Result<(), Broken> {
    let races = &run.races;
    if races.count.take() == 0 && races.begin.borrow().names.is_empty() && !races.is_replaced.get() {
        return Ok(());
    }

    let (found, events) = (clients::look(auditor).await?, run.recorder.take());
    let is_lost = |(mount, ended): &(Rc<Mount>, u64)| {
        mount.access.power.is_off() && !mount.is_shut_down.get() || mount.vfs.sessions_ended() > *ended || mount.has_failed_sync.get()
    };
    let evicted = races.mounts.take().into_iter().filter(is_lost).map(|(mount, _)| mount.number).collect();

    let io_error = Answer::Unsure(Error::Io.to_string());
    for event in events.iter().filter(|event| event.answer() == Some(&io_error)) {
        let reports = match event.op {
            Op::Write { ino, .. } | Op::Truncate { ino, .. } | Op::Fsync { ino, .. } | Op::Close { ino } => Reports::File(ino, 0),
            Op::Rename { .. } => Reports::Moved(None),
            _ => Reports::Nothing,
        };
        told::explain(
            run,
            Failed { place: HOME, process: event.client, reports },
            Refusal::Failure,
            &format!("{:?} fails with EIO", event.op),
        )?;
    }

    let life = Life { begin: races.begin.replace(found.clone()), events, end: if is_synced { End::Stopped } else { End::Killed }, evicted };
    if races.is_replaced.take() { Ok(()) } else { checkers::judge(&life, &found) }
}

impl Races {
    pub fn are_unjudged(&self) -> bool {
        self.count.get() > 0
    }

    /// The bytes of the racers' files at the last audit.
    pub fn bytes(&self) -> u64 {
        self.begin.borrow().files.values().map(|file| (file.cells.len() * crate::content::CELL) as u64).sum()
    }
}
