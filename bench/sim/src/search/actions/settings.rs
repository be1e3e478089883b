//! Commands that change how data is stored, and never what it is.

use crate::Broken;
use crate::cluster::name;
use crate::search::feature::Feature;
use crate::search::model::site_of;
use crate::search::operator::{propose, submit};
use crate::search::plan::Values;
use crate::search::run::Run;
use holdfast_fs_node::Change;
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::Code;
use holdfast_objstore_proto::access::{AccessKey, KeyPolicy, KeyRows, KeyValidity, S3Change, StoredKey, WholeKey};
use holdfast_objstore_proto::meta::{CodeChange, Command, Owner, QuotaBasis, Shape};
use holdfast_objstore_proto::topology::{DeviceClass, TopologyChange};
use std::time::Duration;

/// The kinds of [`configure`].
pub const KINDS: u64 = 10;
const CODES: [Code; 6] = [Code::new(1, 1), Code::new(2, 1), Code::new(2, 2), Code::new(1, 2), Code::new(4, 2), Code::new(3, 1)];

/// Repacks at full speed (0), pauses (1) or resumes (2).
pub async fn repack(run: &Run, step: &Values) -> Result<(), Broken> {
    let repack = async |leader: &holdfast_fs_node::Background| match step.get("how") {
        0 => leader.service.repack_now(),
        how => leader.service.set_repacking_paused(how == 1).await,
    };
    if run.command(step.index("site"), repack).await?.is_ok() && step.get("how") == 0 {
        run.effect_at(step.index("site"), Feature::Repacking);
    }
    Ok(())
}

/// With 0 KiB it removes the quota. Half of the quotas of whole buckets choose whether they count old versions.
pub async fn quota(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place) = (run.operator.lock().await, step.index("place"));
    let Some(bucket) = run.bucket_name(place) else { return Ok(()) };
    run.model.borrow_mut().bucket(place).has_quota |= step.is("kib");
    let path = name(if step.is("directory") { "m/b" } else { "" });
    let bytes = Some(step.get("kib") << 10);
    let bases = [Some(QuotaBasis::LiveOnly), Some(QuotaBasis::WithVersions), None, None];
    let basis = bases[step.rng().below(4) as usize].filter(|_| path.is_empty() && step.is("kib"));

    let set = async |leader: &holdfast_fs_node::Background| match basis {
        Some(basis) => leader.service.set_bucket_quota(&bucket, bytes, None, basis).await,
        None => leader.service.set_quota(&bucket, path.clone(), bytes, None).await,
    };
    if run.command(site_of(place), set).await?.is_ok() {
        run.effect(place, Feature::Quotas);
    }
    Ok(())
}

/// The steps of `holdfast bucket set --code`. A small cluster gets no code that needs more space.
pub async fn code(run: &Run, step: &Values) -> Result<(), Broken> {
    let (_operator, place) = (run.operator.lock().await, step.index("place"));
    let (site, Some(bucket)) = (run.site(site_of(place)), run.bucket_name(place)) else { return Ok(()) };

    let (first, disks) =
        (site.setup.code, site.disks().iter().filter(|disk| !disk.state.as_ref().is_some_and(|state| state.draining())).count());
    let has_room = |code: &Code| !run.is_small(site_of(place)) || code.n() * usize::from(first.k) <= first.n() * usize::from(code.k);
    let fits = |code: &Code| code.n() <= disks && has_room(code) && usize::from(code.m) >= site.hurt.borrow().len();
    let choices = Vec::from_iter(CODES.into_iter().filter(fits));
    let Some(code) = choices.get(step.rng().below(choices.len().max(1) as u64) as usize).copied() else { return Ok(()) };

    site.codes.borrow_mut().push(code);
    // Until the data has the new code, a failed host may take more than either code survives.
    if !site.is_whole.get() {
        run.excuse_site(site, "the code changes during an outage");
    }

    let change = async |leader: &holdfast_fs_node::Background| {
        propose(&leader.service, Command::ChangeCodes(CodeChange::Bucket(leader.service.bucket(&bucket)?.id, code))).await?;
        leader.repair.look_at_all();
        if let Some((_, leader)) = site.world().and_then(|world| world.leading()) {
            let _ = leader.manager.announce_codes().await;
        }
        Ok(())
    };

    if run.command(site_of(place), change).await?.is_ok() {
        run.note(format_args!("place {place} has the code {code}"));
        run.effect(place, Feature::Codes);
    }
    Ok(())
}

pub async fn configure(run: &Run, step: &Values) -> Result<(), Broken> {
    let (place, mut rng) = (step.index("place"), step.rng());
    let (site, Some(bucket)) = (run.site(site_of(place)), run.bucket_name(place)) else { return Ok(()) };
    let (disks, class) = (site.disks(), [None, Some(DeviceClass::Hdd), Some(DeviceClass::Ssd)][rng.below(3) as usize]);
    let Some(disk) = disks.get(rng.below(disks.len().max(1) as u64) as usize) else { return Ok(()) };
    let key = Box::new(StoredKey { key: AccessKey { id: format!("KEY{}", rng.below(3)), ..AccessKey::default() }, ..StoredKey::default() });

    let map_change = match step.get("what") {
        0 => Some(Change::SetRebuildAfter(Duration::from_secs(2 + rng.below(20)))),
        1 => site.world().map(|world| Change::SetMaintenance(world.node_id(disk.host), Duration::from_secs(30))),
        2 => site.world().map(|world| Change::RebuildNode(world.node_id(disk.host))),
        _ => None,
    };
    if let Some(change) = map_change {
        let changed = site.change_map(change).await;
        run.note(format_args!("{changed:?}"));
        return Ok(());
    }

    let configure = async |leader: &holdfast_fs_node::Background| {
        let commands = match step.get("what") {
            3 => vec![Command::SetRepairShare(10 + step.get("seed") as u8 % 80)],
            4 => vec![Command::CreateAccessKey(key.clone()), Command::DeleteAccessKey { id: key.key.id.clone() }],
            5 => {
                let rows = |changed_ns| Box::new(KeyRows { stored: (*key).clone(), policy: Some(KeyPolicy::default()), changed_ns });
                let replace = S3Change::ReplaceKey { old: Some(rows(0)), new: rows(1) };
                let mut changes = vec![S3Change::CreateKey(key.clone(), KeyPolicy::default()), replace];
                let mut deletion = None;
                if leader.service.format_level()? >= FormatLevel::V10 {
                    let whole = |validity| Box::new(WholeKey { rows: *rows(1), validity });
                    let seed = step.get("seed");
                    let new = whole(KeyValidity { expires_ns: Some(seed), is_disabled: seed.is_multiple_of(2), link: None });
                    changes.push(S3Change::NoteKeyUses(vec![(key.key.id.clone(), seed)]));
                    changes.push(S3Change::ReplaceWholeKey { old: Some(whole(KeyValidity::default())), new });
                    deletion = seed.is_multiple_of(3).then(|| Command::DeleteAccessKey { id: key.key.id.clone() });
                }
                changes.into_iter().map(Command::S3).chain(deletion).collect()
            }
            6 => vec![Command::S3(S3Change::NewBuckets(Shape::Flat)), Command::S3(S3Change::DisksEncrypted(true))],
            7 => {
                // Every disk gets the class, so a bucket that asks for it keeps all of them.
                for disk in &disks {
                    leader.change_topology(TopologyChange::OsdClass(disk.osd, class)).await?;
                }
                return leader.change_topology(TopologyChange::BucketClass(leader.service.bucket(&bucket)?.id, None)).await;
            }
            9 => {
                let (name, owner) = (name("empty"), Owner { uid: 0, gid: 0 });
                let create = Command::CreateBucket { name: name.clone(), shape: Shape::Flat, code: site.setup.code, owner, mode: 0o755 };
                // An interrupted attempt may have created it.
                let _ = submit(&leader.service, create).await;
                return submit(&leader.service, Command::DeleteBucket { name }).await.map(drop);
            }
            _ => return leader.change_topology(TopologyChange::Zone(Default::default(), None)).await,
        };
        for command in commands {
            propose(&leader.service, command).await?;
        }
        Ok(())
    };

    if run.command(site_of(place), configure).await?.is_ok() {
        run.effect_at(site_of(place), Feature::Operating);
    }
    Ok(())
}
