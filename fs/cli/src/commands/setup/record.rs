//! `holdfast admin record-service`: gives a service of an earlier release its record, before its first startup with this one.

use crate::args::service::{Service, Unit, clusters_in};
use holdfast_fs_daemon::storage::service_record::Record;

/// An existing record stays. Nothing is written for a service that has yet to found its cluster.
pub fn of_existing_service() -> anyhow::Result<()> {
    let record = Record::packaged();
    if record.file.exists() {
        return Ok(());
    }

    let paths = Service::all().into_iter().next().map(|service| service.paths).unwrap_or_default();
    let cluster = clusters_in(&paths.directories).pop().map(|(_, cluster)| cluster);
    // An enabled unit has been started, even if its disks are missing or locked now.
    if cluster.is_none() && !Unit::Privileged.is_enabled() && !Unit::Node.is_enabled() {
        return Ok(());
    }

    record.write(cluster, &paths)?;
    println!("wrote {}", record.file.display());
    Ok(())
}
