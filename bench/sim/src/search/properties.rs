//! The properties, and the moments at which the whole state is judged: a `settle` or `check` step, and the end of a run.
//!
//! | Property | Judged in |
//! |---|---|
//! | Kept, Ordered | `model` at every read, [`committed`] after every program, [`shards`] all the time, and [`kept`] and [`closed`] at every audit |
//! | Told | [`told`], and the reference state's rule for `fsync` |
//! | Harmless | [`harmless`] |
//! | Bounded | [`bounded`] |
//! | Truthful | [`truthful`] and [`ruin`] |
//! | Live | [`live`] |
//! | Replayed | [`replayed`] |
//! | Contained | [`contained`], in a step of its own |

pub mod bounded;
pub mod closed;
pub mod committed;
pub mod contained;
pub mod copies;
pub mod facts;
pub mod harmless;
pub mod kept;
pub mod live;
pub mod replayed;
mod ruin;
pub mod shards;
pub mod space;
pub mod told;
pub mod truthful;

use super::actions::{Mode, disks, versions};
use super::files::User;
use super::metrics;
use super::plan::Values;
use super::run::Run;
use crate::Broken;
use crate::history::End;

/// Ends the faults, applies the remedies, syncs every mount, and judges everything. With `is_thorough`, every hurt disk is replaced.
pub async fn settle(run: &Run, is_thorough: bool) -> Result<(), Broken> {
    end_faults(run).await?;
    // A blocked call may need a remedy.
    tokio::select! {
        biased;
        ended = run.await_steps(Mode::Call) => ended?,
        broken = live::keep_in_service(run) => return Err(broken),
    }
    for (number, site) in run.sites() {
        live::restore_service(run, site).await?;
        run.stop_gateway(number).await;
    }

    let is_synced = sync_mounts(run).await?;
    told::collect_local_losses(run).await?;
    run.note(format_args!("the clients are at rest"));

    for (number, site) in run.sites() {
        live::heal(run, site, is_thorough).await?;
        truthful::check_at_rest(run, site).await?;
        run.query(number, |service| Ok(crate::checkers::metadata(service))).await?.map_err(crate::stuck)??;
        metrics::count(site, &mut run.coverage.lock());
    }

    if !is_synced {
        live::check_write_back(run).await?;
    }
    run.note(format_args!("the audit begins"));
    kept::audit(run, is_synced).await?;
    replayed::check(run).await?;

    // A remedy may have cost a mount its session.
    sync_mounts(run).await?;
    run.await_withdrawals().await;
    run.end_excuses();

    versions::check_complete(run).await?;
    told::forget_removed_quotas(run).await?;
    harmless::check_holds(run).await?;
    harmless::check_copies(run).await?;
    harmless::check_growth(run).await?;

    run.space[0].has_shortage.set(false);
    space::recount(run).await
}

/// Ends an episode. Unless a host or a disk has failed, it judges only the bucket of the mounts.
pub async fn check(run: &Run, _: &Values) -> Result<(), Broken> {
    end_faults(run).await?;
    run.count("episodes");
    let site = run.site(0);
    if !site.is_whole.get() || !site.hurt.borrow().is_empty() || run.races.are_unjudged() {
        return settle(run, true).await;
    }
    run.await_steps(Mode::Call).await?;
    run.stop_gateway(0).await;
    if !sync_mounts(run).await? {
        live::check_write_back(run).await?;
    }
    told::collect_local_losses(run).await?;
    kept::audit_one(run, run.settings.index("place")).await?;
    run.await_withdrawals().await;
    run.end_excuses();
    run.space[0].has_shortage.set(false);
    Ok(())
}

async fn end_faults(run: &Run) -> Result<(), Broken> {
    // No further step starts, so no pause has one to wait for.
    run.ended_calls.tell(|count| *count += u64::from(u32::MAX));
    run.await_steps(Mode::Pause).await?;
    run.await_steps(Mode::Fault).await
}

/// Closes every file and syncs every mount. Returns whether all of them have succeeded.
async fn sync_mounts(run: &Run) -> Result<bool, Broken> {
    run.await_sessions().await?;
    Box::pin(closed::await_returns(run)).await?;
    let mut is_synced = true;
    for mount in run.clients.all() {
        let user = User::without_gate(run, mount.clone());
        let synced = async {
            user.perform(user.close_kept()).await?;
            user.perform(user.sync_mount(false)).await?;
            // Only a directory's own sync collects the error for its lost changes.
            user.perform(user.sync_names()).await?;
            Ok::<_, Broken>(mount.access.power.during(mount.vfs.sync_all()).await == Some(Ok(())))
        };

        // Only a mapped page is accepted without a promise of space. The sync then waits for the operator.
        let waits_for_space = || mount.kernel.has_written_back() && mount.vfs.stop_awaits_space();
        tokio::select! {
            biased;
            synced = Box::pin(synced) => is_synced &= synced?,
            broken = Box::pin(live::free_space_if(run, waits_for_space)) => return Err(broken),
        }
        told::check_evictions(run, &mount)?;
    }

    Box::pin(closed::await_returns(run)).await?;
    Ok(is_synced)
}

pub async fn settle_step(run: &Run, step: &Values) -> Result<(), Broken> {
    settle(run, step.is("thorough")).await
}

/// Inflicts the losses of hosts or of disks that `status` tolerates, and reads everything.
/// With `idle`, the status must show them before any read does.
pub async fn inflict(run: &Run, step: &Values) -> Result<(), Broken> {
    settle(run, true).await?;
    let (site, mut rng) = (run.site(0), step.rng());
    let Some(shown) = site.status(0).await else { return Ok(()) };

    run.excuse_site(site, "the tolerance is used up");
    site.is_whole.set(false);

    if step.is("hosts") && shown.tolerance.data.hosts.min(shown.tolerance.metadata.hosts) > 0 {
        site.stop(rng.below(site.hosts() as u64) as usize, End::PowerCut).await?;
    } else if let Some(process) = site.process().filter(|_| step.is("hosts") && shown.tolerance.data.disks > 0) {
        // A single process has no host to spare. It loses the disk with its metadata database.
        let home = site.disks().iter().position(|disk| disk.device == process.home.get());
        disks::hurt(run, &Values(vec![("disk", home.unwrap_or(0) as u64), ("seed", step.get("seed"))])).await?;
    } else {
        let home = site.process().map(|process| process.home.get());
        let mut candidates = Vec::from_iter(site.disks().into_iter().filter(|disk| Some(disk.device) != home));
        for _ in 0..(shown.tolerance.data.disks as usize).min(candidates.len()) {
            let disk = candidates.swap_remove(rng.below(candidates.len() as u64) as usize);
            if site.world().is_some() || disks::admit(site, 0, disk.device) {
                site.hurt.borrow_mut().insert((disk.host, disk.device));
                site.devices(disk.host).lose(disk.device);
            }
        }
    }

    run.count("tolerated losses inflicted");
    if step.is("idle") {
        truthful::inspect(run, step).await?;
    }
    kept::audit(run, true).await
}

/// Judges the state, and then deletes what only keeps old data. What is left must be bounded, and in the end all space must return.
pub async fn finish(run: &Run) -> Result<(), Broken> {
    settle(run, run.settings.is("ruin")).await?;
    live::check_rounds(run).await?;
    let has_history = bounded::drop_history(run).await?;
    bounded::check_at_rest(run, has_history).await?;
    if run.settings.is("ruin") && !has_history {
        ruin::exceed_the_code(run).await?;
    }
    bounded::check_empty(run).await
}
