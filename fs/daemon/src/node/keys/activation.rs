//! `replica promote --with-keys`: turns the copied keys of promoted buckets into keys of this cluster.
//!
//! No key gains a right in another bucket, and no key is deleted. A copy is dropped once its keys work. A repeated promotion therefore
//! finishes an interrupted one, and never brings back a key that was deleted afterwards.

use super::copies::{DropCopiedKeys, OpenCopy};
use super::portable::PortableKey;
use super::{Keyring, describe, table, withheld};
use crate::api;
use anyhow::{Context, anyhow, ensure};
use holdfast_objstore_host::credentials::Credentials;
use holdfast_objstore_proto::access::WholeKey;
use std::collections::{BTreeMap, BTreeSet};

/// Promoted buckets, each with its name at the source.
type Names = BTreeMap<String, String>;

/// The promoted buckets of one source.
#[derive(Default)]
struct Group {
    /// A bucket whose rounds have stopped may still have keys that were deleted since.
    newest: api::SourceKeys,
    /// The secrets in any copy that predate a rotation.
    exposed: BTreeSet<String>,
    /// When each bucket received its copy.
    received: BTreeSet<(u64, String)>,
    names: Names,
}

impl Keyring {
    pub async fn activate(&self, promoted: Names) -> anyhow::Result<api::ActivatedKeys> {
        let mut groups: BTreeMap<u128, Group> = BTreeMap::new();
        for (bucket, source_bucket) in promoted {
            let Some(OpenCopy { cluster, keys, received_ns, exposed }) = self.copy_of(&bucket).await? else { continue };
            let group = groups.entry(cluster).or_default();
            group.exposed.extend(keys.keys.iter().filter(|key| exposed.contains(&key.access_key)).map(|key| key.secret_key.clone()));
            if group.received.last().is_none_or(|(newest_ns, _)| received_ns >= *newest_ns) {
                group.newest = keys;
            }
            group.received.insert((received_ns, bucket.clone()));
            group.names.insert(bucket, source_bucket);
        }
        let mut report = api::ActivatedKeys::default();
        for Group { newest, exposed, received, names } in groups.into_values() {
            self.activate_copy(newest, &exposed, &names, &mut report).await?;
            self.wait_for_gateways().await;
            // The newest copy goes last, so that a repetition uses it too.
            for (_, bucket) in received {
                table::send(&self.node, DropCopiedKeys { bucket }).await?;
            }
        }
        Ok(report)
    }

    async fn activate_copy(
        &self,
        copy: api::SourceKeys,
        exposed: &BTreeSet<String>,
        names: &Names,
        report: &mut api::ActivatedKeys,
    ) -> anyhow::Result<()> {
        let existing = table::all(&self.node).await?.into_iter();
        let mut existing: BTreeMap<String, WholeKey> = existing.map(|row| (row.key.rows.stored.key.id.clone(), row.key)).collect();
        for key in copy.keys {
            let id = key.access_key.clone();
            if withheld::is_placeholder(&key) {
                report.warnings.push(format!("the key {id:.128} is left out: this cluster was below format level 10 at the last sync"));
                continue;
            }
            let old = existing.remove(&id);

            let new = match self.plan(key, old.clone(), exposed, names, &mut report.warnings).await {
                Ok(Some(new)) => new,
                Ok(None) => continue,
                Err(why) => {
                    report.warnings.push(format!("the key {id:.128} is left out: {why:#}"));
                    continue;
                }
            };

            let listed = if old.is_some() { &mut report.changed } else { &mut report.created };
            listed.push(describe(&new));
            ensure!(table::replace(&self.node, old, new).await?, "the key {id} has just been changed");
        }

        report.only_here.extend(existing.values().filter(|key| key.validity.link.is_none()).map(describe));
        Ok(())
    }

    /// The rows to store, if they differ from `old`.
    async fn plan(
        &self,
        copied: api::SourceKey,
        old: Option<WholeKey>,
        exposed: &BTreeSet<String>,
        names: &Names,
        warnings: &mut Vec<String>,
    ) -> anyhow::Result<Option<WholeKey>> {
        self.check_pair(&Credentials { access_key: copied.access_key.clone(), secret_key: copied.secret_key.clone() }).await?;
        let copied = PortableKey::try_from(copied)?;
        let open = |key: WholeKey| self.secret(&key.rows.stored).map(|secret| PortableKey::of(key, secret)).context("it is unusable here");
        let was_exposed = old.as_ref().is_some_and(|key| self.predates_rotation(&key.rows.stored.sealed_secret.0));
        let local = old.map(open).transpose()?;
        let (merged, warning) = merge(&copied, local.as_ref(), names);
        warnings.extend(warning.map(|warning| format!("the key {} {warning}", copied.key.id)));
        if local.as_ref() == Some(&merged) {
            return Ok(None);
        }

        let is_exposed = exposed.contains(&merged.secret) || was_exposed && local.is_some_and(|local| local.secret == merged.secret);
        let sealing = self.sealing_keys().await?;
        let rows = merged.into_rows(if is_exposed { sealing.for_exposed() } else { &sealing.current });
        rows.map(Some).map_err(|why| anyhow!("its policy cannot be limited to the promoted buckets: {why}"))
    }
}

const OTHER_KEY: &str = "is another key here, and stays as it is";
const CHANGED_HERE: &str = "differs at the other site, but was changed here later, and stays as it is";
const RENAMED: &str = "does not reach the buckets that have another name here, because its policy names buckets";
const OTHER_RIGHTS: &str = "has other rights here than at the other site; see `holdfast key list` and `holdfast key set`";

/// The key that this cluster should have, and a warning if that does not work like the copied one.
fn merge(copied: &PortableKey, local: Option<&PortableKey>, names: &Names) -> (PortableKey, Option<&'static str>) {
    let covered = Vec::from_iter(names.iter().filter(|(_, at_source)| copied.covers(at_source)));
    let usable = covered.iter().filter(|(here, at_source)| copied.policy.is_none() || here == at_source);
    let granted: BTreeSet<String> = usable.map(|(here, _)| here.to_string()).collect();
    let renamed = (granted.len() < covered.len()).then_some(RENAMED);
    let mut limited = copied.clone();
    limited.key.permissions.buckets = Some(granted);
    let Some(local) = local else { return (limited, renamed) };
    if local.key.created_ns != copied.key.created_ns && local.secret != copied.secret {
        return (local.clone(), Some(OTHER_KEY));
    }
    let works_alike = |key: &PortableKey| {
        key.secret == limited.secret
            && key.validity == limited.validity
            && key.has_rights_of(&limited)
            && names.keys().all(|name| key.covers(name) == limited.covers(name))
    };
    if local.changed_ns > copied.changed_ns {
        return (local.clone(), (!works_alike(local)).then_some(CHANGED_HERE));
    }
    let merged = update(local, &limited, names);
    let warning = if works_alike(&merged) { renamed } else { Some(OTHER_RIGHTS) };
    (merged, warning)
}

/// `limited` is at least as new as `local`, and covers only promoted buckets.
fn update(local: &PortableKey, limited: &PortableKey, names: &Names) -> PortableKey {
    let mut merged = PortableKey { secret: limited.secret.clone(), changed_ns: limited.changed_ns, ..local.clone() };
    // An earlier end applies to all buckets. A later one would revive the key in buckets that were not promoted.
    merged.validity = local.validity.within(&limited.validity);
    let Some(mut buckets) = local.key.permissions.buckets.clone() else { return merged };
    if limited.changed_ns > local.changed_ns && buckets.iter().all(|bucket| names.contains_key(bucket)) {
        merged.validity = limited.validity.clone();
    }
    // An unchanged key may lack a bucket only because the other site promoted that one without its keys.
    if limited.changed_ns > local.changed_ns {
        buckets.retain(|bucket| !names.contains_key(bucket));
    }
    if !local.has_rights_of(limited) && buckets.iter().all(|bucket| names.contains_key(bucket)) {
        merged.key.permissions = limited.key.permissions.clone();
        merged.policy = limited.policy.clone();
        return merged;
    }
    if local.has_rights_of(limited) {
        buckets.extend(limited.key.permissions.buckets.iter().flatten().cloned());
    }
    merged.key.permissions.buckets = Some(buckets);
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_objstore_proto::access::{AccessKey, Dialect, KeyPolicy, Permissions};
    use holdfast_objstore_rpc::seal::SealingKey;

    /// `buckets` is a list with spaces, or `*`.
    fn key(buckets: &str, secret: &str, changed_ns: u64) -> PortableKey {
        let buckets = (buckets != "*").then(|| buckets.split_whitespace().map(String::from).collect());
        let key = AccessKey { id: "app".into(), permissions: Permissions { buckets, ..Permissions::default() }, ..AccessKey::default() };
        PortableKey { key, secret: secret.into(), policy: None, changed_ns, validity: Default::default() }
    }

    fn disabled(mut key: PortableKey) -> PortableKey {
        key.validity.is_disabled = true;
        key
    }

    fn until(expires_ns: u64, mut key: PortableKey) -> PortableKey {
        key.validity.expires_ns = Some(expires_ns);
        key
    }

    fn read_only(mut key: PortableKey) -> PortableKey {
        key.key.permissions.read_only = true;
        key
    }

    fn with_policy(key: PortableKey) -> PortableKey {
        let document = r#"{"Statement":[{"Action":"s3:*","Effect":"Allow","Resource":"*"}]}"#.into();
        PortableKey { policy: Some(KeyPolicy { dialect: Dialect::Aws, document, boundary: None }), ..key }
    }

    #[test]
    fn a_copied_key_gains_nothing_outside_the_promoted_buckets_and_undoes_no_later_change() {
        let names = Names::from([("home".into(), "home".into()), ("copy".into(), "work".into())]);
        let mut namesake = key("own", "other", 0);
        namesake.key.created_ns = 7;
        let cases = [
            (key("*", "s", 0), None, key("home copy", "s", 0), None),
            (key("copy own", "s", 0), None, key("", "s", 0), None),
            (with_policy(key("*", "s", 0)), None, with_policy(key("home", "s", 0)), Some(RENAMED)),
            (key("*", "s", 9), Some(namesake.clone()), namesake, Some(OTHER_KEY)),
            (key("home", "leaked", 1), Some(key("home", "new", 2)), key("home", "new", 2), Some(CHANGED_HERE)),
            (key("home work", "new", 2), Some(key("*", "old", 1)), key("*", "new", 2), None),
            (key("work", "s", 2), Some(key("home own", "s", 1)), key("copy own", "s", 2), None),
            (key("work", "s", 1), Some(key("home", "s", 1)), key("copy home", "s", 1), Some(OTHER_RIGHTS)),
            (read_only(key("home", "s", 2)), Some(key("home", "s", 1)), read_only(key("home", "s", 2)), None),
            (key("home", "s", 2), Some(read_only(key("own", "s", 1))), read_only(key("own", "s", 2)), Some(OTHER_RIGHTS)),
            (read_only(key("home", "s", 2)), Some(key("home own", "s", 1)), key("own", "s", 2), Some(OTHER_RIGHTS)),
            (until(5, disabled(key("home", "s", 0))), None, until(5, disabled(key("home", "s", 0))), None),
            (disabled(key("home work", "s", 2)), Some(key("*", "s", 1)), disabled(key("*", "s", 2)), None),
            (until(9, key("home", "s", 2)), Some(until(5, disabled(key("home", "s", 1)))), until(9, key("home", "s", 2)), None),
            (key("home", "s", 2), Some(until(5, key("home own", "s", 1))), until(5, key("home own", "s", 2)), Some(OTHER_RIGHTS)),
            (key("home", "s", 1), Some(disabled(key("home", "s", 2))), disabled(key("home", "s", 2)), Some(CHANGED_HERE)),
        ];
        for (index, (copied, local, expected, warning)) in cases.into_iter().enumerate() {
            let merged = merge(&copied, local.as_ref(), &names);
            assert!(merged.0 == expected && merged.1 == warning, "case {index}: {:?} {:?}", merged.0.key, merged.1);
            assert!(merge(&copied, Some(&merged.0), &names).0 == expected, "a repetition changes case {index}");
        }
    }

    #[test]
    fn the_limit_of_a_policy_survives_being_stored() {
        for buckets in ["*", "", "home shared"] {
            let portable = with_policy(key(buckets, "s", 0));
            let rows = portable.clone().into_rows(&SealingKey::generate()).unwrap();
            assert_eq!(rows.rows.stored.key.permissions.buckets, Some(BTreeSet::new()));
            assert!(PortableKey::of(rows, "s".into()) == portable, "{buckets}");
        }
    }
}
