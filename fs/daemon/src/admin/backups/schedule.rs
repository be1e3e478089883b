//! How often scheduled backups are written, and which of them are deleted.

use crate::node::images::DEFAULT_KEEP;
use crate::settings::BackupOptions;
use std::time::Duration;

const DAY: Duration = Duration::from_secs(86_400);
/// A backup that is quicker than this is no burden at any interval.
const SLOW: Duration = Duration::from_secs(10);

/// The pause after a backup. Backups run for at most a quarter of the time, because the database reuses no freed page during one.
/// The limits let the next one end before this one expires, and keep a device that hung once from delaying it for days.
pub(super) fn rest(options: &BackupOptions, took: Duration) -> Duration {
    let unexpired = (options.keep.unwrap_or(DEFAULT_KEEP) / 2).saturating_sub(took);
    if took < SLOW { Duration::ZERO } else { (3 * took).min(unexpired).min(DAY) }
}

/// The files to delete after a backup. `names` has the earlier ones, newest first. `name_at` names a backup of the given age.
///
/// A file goes only if both its age and the number of newer ones allow it. The number protects it from an outage and a wrong clock.
pub(super) fn outdated<'a>(
    options: &BackupOptions,
    took: Duration,
    names: &'a [String],
    name_at: impl Fn(Duration) -> String,
) -> Vec<&'a String> {
    let rest = rest(options, took);
    let interval = if rest.is_zero() || !options.thin { options.every } else { options.every.max(took + rest) };
    let count = |period: Duration, interval: Duration| period.as_secs().div_ceil(interval.as_secs().max(1)) as usize;
    let daily_for = options.keep.unwrap_or(DEFAULT_KEEP);
    let all_for = if options.thin { daily_for.min(DAY) } else { daily_for };
    let (thinned, expired) = (name_at(all_for), name_at(daily_for));
    let recent = names.partition_point(|name| *name > thinned).max(count(all_for, interval).saturating_sub(1));
    let days = names.get(recent..).unwrap_or_default().chunk_by(|a, b| a.split('T').next() == b.split('T').next());
    let mut outdated = Vec::new();
    for (index, day) in days.enumerate() {
        let keeps_last = day[0] > expired || index < count(daily_for - all_for, interval.max(DAY));
        outdated.extend(&day[usize::from(keeps_last)..]);
    }
    outdated
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_base::date;

    const HOUR: Duration = Duration::from_secs(3600);

    fn hourly(keep: Option<Duration>) -> BackupOptions {
        BackupOptions { dir: Default::default(), every: HOUR, keep, thin: false }
    }

    fn thinned() -> BackupOptions {
        BackupOptions { thin: true, ..hourly(None) }
    }

    /// The files that remain after backups at these hours.
    fn remaining(options: &BackupOptions, took: Duration, hours: impl Iterator<Item = u32>) -> Vec<String> {
        let mut names = Vec::new();
        for hour in hours {
            let name_at = |age: Duration| date::compact((31 * DAY + hour * HOUR - age).as_nanos() as u64);
            let gone: Vec<String> = outdated(options, took, &names, name_at).into_iter().cloned().collect();
            names.retain(|name| !gone.contains(name));
            names.insert(0, name_at(Duration::ZERO));
        }
        names
    }

    #[test]
    fn without_thinning_a_backup_goes_only_when_it_is_expired_and_a_whole_period_of_newer_ones_exists() {
        for (keep, count) in [(None, 168), (Some(2 * DAY), 48)] {
            assert_eq!(remaining(&hourly(keep), Duration::ZERO, 0..200).len(), count);
            assert_eq!(remaining(&hourly(keep), Duration::ZERO, (0..200).chain([9000])).len(), count);
            assert_eq!(remaining(&hourly(keep), 2 * HOUR, (0..1600).step_by(8)).len(), count);
        }
    }

    #[test]
    fn thinning_keeps_every_backup_for_a_day_and_one_per_day_for_a_week() {
        let names = remaining(&thinned(), Duration::ZERO, 0..20 * 24);
        assert_eq!(names[23], "19700220T000000Z");
        assert_eq!(names[24..], [19, 18, 17, 16, 15, 14].map(|day| format!("197002{day}T230000Z")));
    }

    #[test]
    fn an_outage_of_a_year_deletes_only_one_backup() {
        assert_eq!(remaining(&thinned(), Duration::ZERO, (0..20 * 24).chain([9000])).len(), 30);
    }

    #[test]
    fn slow_backups_are_rarer_and_still_expire() {
        assert_eq!([SLOW / 2, 2 * HOUR, 20 * HOUR].map(|took| rest(&hourly(None), took)), [Duration::ZERO, 6 * HOUR, DAY]);
        assert_eq!(rest(&hourly(Some(6 * HOUR)), 2 * HOUR), HOUR);
        assert_eq!(remaining(&thinned(), 2 * HOUR, (0..20 * 24).step_by(8)).len(), 9);
    }
}
