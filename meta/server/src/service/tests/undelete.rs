//! Restores in a directory that several users share, and what renames leave behind.

mod model;
mod team;

use super::rig::{Client, n};
use holdfast_meta_client::Use;
use holdfast_meta_core::{quota, read};
use holdfast_objstore_base::level::FormatLevel;
use holdfast_objstore_proto::meta::RestoreTarget::{All, At, Last};
use holdfast_objstore_proto::meta::{Amount, Fate, Grantee, Kind, MetaError, ProjectId, VersionRestore};
use std::sync::atomic::Ordering;
use std::time::Duration;
use team::{ALICE, BOB, CAROL, ROOT, Rights, TEAM, Team, how};

const SHARED: Rights = (ALICE, TEAM, 0o2770);
const OF_ALICE: Rights = (ALICE, TEAM, 0o660);
const OF_BOB: Rights = (BOB, TEAM, 0o660);

async fn shared() -> Team {
    let team = Team::new().await;
    team.dir("t", SHARED).await;
    team
}

#[tokio::test(start_paused = true)]
async fn a_user_s_restore_skips_the_files_of_a_colleague_and_names_no_private_one() {
    let team = shared().await;
    team.dir("t/private", (BOB, TEAM, 0o710)).await;
    team.dir("t/private/deep", (BOB, TEAM, 0o770)).await;
    for (path, rights) in [("t/own", OF_ALICE), ("t/other", OF_BOB), ("t/private/secret", OF_BOB), ("t/private/deep/own", OF_ALICE)] {
        team.file(path, rights).await;
    }
    team.rest().await;
    let before = team.names();
    team.remove("t").await;

    assert!(team.restore(CAROL, "t/other", how(Last, false)).await.is_empty(), "a guess gets no answer");
    assert_eq!(team.restore(CAROL, "t", how(Last, false)).await, ["Skipped t"]);
    let expected = ["Restored t", "Skipped t/other", "Restored t/own", "Skipped t/private"];
    assert_eq!(team.restore(ALICE, "t", how(Last, false)).await, expected);
    assert_eq!(team.restore(ALICE, "t", how(All, false)).await, ["Skipped t/other", "Skipped t/private"]);
    assert_eq!(team.tree()["t"].rights.2, 0o2770);

    team.restore(ROOT, "t", how(Last, false)).await;
    assert_eq!(team.names(), before);
    assert!(team.restore(ALICE, "t", how(Last, false)).await.is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_directory_that_becomes_readable_shows_no_former_name() {
    for way in ["readable", "writable", "group", "owner", "acl", "snapshot", "before the upgrade"] {
        let team = if way == "before the upgrade" { Team::before_migration().await } else { Team::new().await };
        team.dir("t", SHARED).await;
        team.dir("t/home", (BOB, TEAM, 0o770)).await;
        team.snapshot("open").await;
        team.set_rights("t/home", (BOB, BOB, 0o770)).await;
        team.dir("t/home/open", (BOB, TEAM, 0o777)).await;
        team.dir("t/home/private", (BOB, TEAM, 0o700)).await;
        let secrets = ["t/home/secret", "t/home/open/first", "t/home/private/second"];
        for path in secrets {
            team.file(path, OF_BOB).await;
        }
        team.rest().await;
        for path in ["t/home/secret", "t/home/open", "t/home/private"] {
            team.remove(path).await;
        }

        match way {
            "readable" => team.set_rights("t/home", (BOB, BOB, 0o775)).await,
            "writable" => team.set_rights("t/home", (BOB, BOB, 0o777)).await,
            "owner" => team.set_rights("t/home", (ALICE, BOB, 0o770)).await,
            "acl" => team.grant("t/home", Grantee::User(ALICE), 7).await,
            "snapshot" => team.restore_snapshot("open").await,
            _ => team.set_rights("t/home", (BOB, TEAM, 0o770)).await,
        }
        if way == "before the upgrade" {
            team.service.raise_format_level(FormatLevel::NEWEST).await.unwrap();
        }
        assert_eq!(team.restore(ALICE, "t", how(All, false)).await, ["Skipped t/home"], "{way}");

        team.file("t/home/shared", OF_BOB).await;
        team.rest().await;
        team.remove("t/home/shared").await;
        assert_eq!(team.restore(ALICE, "t", how(All, false)).await, ["Skipped t/home", "Skipped t/home/shared"], "{way}");
        for guess in secrets.into_iter().chain(["t/home/open", "t/home/private"]) {
            assert!(team.restore(ALICE, guess, how(All, false)).await.is_empty(), "{way}: {guess}");
        }

        team.remove("t/home").await;
        let entries = team.restore(ALICE, "t", VersionRestore { is_dry_run: true, ..how(All, false) }).await;
        let is_public = |line: &String| line.ends_with(" t") || line.ends_with(" t/home") || line.ends_with(" t/home/shared");
        assert!(!entries.is_empty() && entries.iter().all(is_public), "{way}: {entries:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn opening_a_directory_shows_no_former_name_below_it_and_narrowing_one_conceals_none() {
    let team = shared().await;
    for (directory, mode) in [("t/narrowed", 0o777), ("t/opened", 0o700)] {
        team.dir(directory, (BOB, TEAM, mode)).await;
        team.dir(&format!("{directory}/inner"), (BOB, TEAM, 0o777)).await;
        team.file(&format!("{directory}/inner/file"), OF_BOB).await;
        team.rest().await;
        team.remove(&format!("{directory}/inner/file")).await;
        team.set_rights(directory, (BOB, TEAM, 0o750)).await;
    }

    assert_eq!(team.restore(ALICE, "t", how(All, false)).await, ["Skipped t/narrowed/inner/file", "Skipped t/opened/inner"]);
}

#[tokio::test(start_paused = true)]
async fn the_files_of_a_colleague_join_a_slow_deletion_and_hide_no_earlier_one() {
    let team = shared().await;
    let files = [("t/a", OF_ALICE), ("t/b", OF_BOB), ("t/c", OF_ALICE), ("t/later", OF_BOB)];
    for (path, rights) in files {
        team.file(path, rights).await;
    }
    team.rest().await;
    for (path, _) in &files[..3] {
        team.remove(path).await;
        team.wait(2);
    }
    team.rest().await;
    team.remove("t/later").await;

    assert_eq!(team.restore(ALICE, "t", how(Last, false)).await, ["Restored t/a", "Skipped t/b", "Restored t/c", "Skipped t/later"]);
}

#[tokio::test(start_paused = true)]
async fn a_database_returns_only_with_its_log() {
    for log in ["t/db-wal", "t/db-journal"] {
        for (of_database, of_log, fate) in [(OF_ALICE, OF_BOB, "Skipped"), (OF_BOB, OF_ALICE, "Withheld")] {
            let team = shared().await;
            team.file("t/db", of_database).await;
            team.file(log, of_log).await;
            let then = team.rest().await;
            team.remove("t/db").await;
            team.remove(log).await;

            for (path, target) in [("t", Last), ("t", All), ("t", At(then)), ("t/db", Last)] {
                assert_eq!(team.restore(ALICE, path, how(target, false)).await, ["Skipped t/db".into(), format!("{fate} {log}")]);
            }
            assert_eq!(team.restore(ROOT, "t", how(Last, false)).await, ["Restored t/db".into(), format!("Restored {log}")]);
        }
    }
}

#[tokio::test(start_paused = true)]
async fn a_restored_link_or_directory_that_is_removed_at_once_returns_again() {
    let team = shared().await;
    team.make("t/empty", Kind::Dir, SHARED).await;
    team.make("t/file", Kind::File, OF_ALICE).await;
    team.make("t/link", Kind::Symlink, OF_ALICE).await;
    team.rest().await;
    team.remove("t").await;

    for pause in [10, 0, 10] {
        team.wait(pause);
        let expected = ["Restored t", "Restored t/empty", "Restored t/file", "Restored t/link"];
        assert_eq!(team.restore(ALICE, "t", how(Last, false)).await, expected);
        team.remove("t").await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_log_follows_an_unchanged_database_that_a_quota_has_let_return_alone() {
    for (target, is_changed) in [(Last, false), (All, false), (Last, true)] {
        let team = shared().await;
        team.file("t/db", OF_ALICE).await;
        team.file("t/db-wal", OF_ALICE).await;
        team.rest().await;
        team.remove("t/db").await;
        team.remove("t/db-wal").await;
        team.service.set_quota(&n("home"), n("t"), None, Some(1)).await.unwrap();
        assert_eq!(team.restore(ALICE, "t", how(Last, false)).await, ["Restored t/db", "Skipped t/db-wal"]);

        if is_changed {
            team.append("t/db").await;
        }
        team.restore(ROOT, "t", how(target, false)).await;
        assert_eq!(team.tree().contains_key("t/db-wal"), !is_changed);
    }
}

#[tokio::test(start_paused = true)]
async fn a_file_that_was_written_and_renamed_returns_only_under_its_former_name() {
    let team = shared().await;
    team.dir("t/old", SHARED).await;
    // They make several pages, and lie between the two names.
    let fillers = (0..300).map(|number| format!("t/e{number}"));
    let written = ["t/draft", "t/old/file", "t/linked", "outside"];
    for path in fillers.chain(written.map(String::from)) {
        team.file(&path, OF_ALICE).await;
    }
    team.rest().await;
    team.file("t/open", OF_ALICE).await;
    team.wait(1);
    let then = team.now();
    let mut before = team.names();

    for path in written.into_iter().chain(["t/open"]) {
        team.append(path).await;
    }
    for (from, to) in [("t/draft", "t/final"), ("t/old", "t/new"), ("outside", "t/inside")] {
        team.rename(from, to).await;
    }
    team.link("t/linked", "t/a link").await;
    team.rest().await;
    team.remove("t").await;

    before.retain(|path| path != "outside");
    for _ in 0..2 {
        let entries = team.versions(ALICE, "t", Some(how(At(then), false))).await;
        assert_eq!(team.names(), before);
        assert_eq!(Vec::from_iter(entries.iter().filter(|entry| entry.is_nearest).map(|entry| &entry.path[..])), [b"t/open"]);
    }
}

#[tokio::test(start_paused = true)]
async fn what_a_snapshot_has_brought_back_is_absent_from_the_time_in_between() {
    let team = shared().await;
    let entries = [("t/directory", Kind::Dir), ("t/file", Kind::File), ("t/link", Kind::Symlink)];
    for (path, kind) in entries {
        team.make(path, kind, OF_ALICE).await;
    }
    team.rest().await;
    team.snapshot("s").await;
    for (path, _) in entries {
        team.remove(path).await;
    }
    let then = team.rest().await;
    team.restore_snapshot("s").await;
    team.rest().await;
    team.append("t/file").await;
    team.rename("t/file", "t/renamed").await;
    team.rest().await;
    team.remove("t").await;

    assert_eq!(team.restore(ROOT, "t", how(At(then), false)).await, ["Restored t"]);
}

#[tokio::test(start_paused = true)]
async fn root_undoes_a_colleague_s_edit_and_keeps_it_as_a_version() {
    let team = shared().await;
    team.file("t/file", OF_ALICE).await;
    let then = team.rest().await;
    let original = team.tree()["t/file"].contents;
    team.replace("t/file", OF_BOB).await;
    let edited = team.tree()["t/file"].contents;

    for uid in [ALICE, BOB] {
        assert_eq!(team.restore(uid, "t", how(At(then), true)).await, ["Skipped t/file"]);
    }

    assert_eq!(team.restore(ROOT, "t", how(At(then), true)).await, ["Overwritten t/file"]);
    let restored = &team.tree()["t/file"];
    assert_eq!((restored.rights, restored.contents), (OF_ALICE, original));
    assert_eq!(Vec::from_iter(team.versions(ROOT, "t/file", None).await.iter().map(|entry| entry.size)), [original, edited, original]);
}

#[tokio::test(start_paused = true)]
async fn a_directory_of_a_foreign_group_returns_with_its_user_s_group_and_no_wider() {
    for (mode, narrowed) in [(0o755, 0o755), (0o2775, 0o755), (0o750, 0o700), (0o705, 0o700)] {
        let team = Team::new().await;
        team.dir("t", (ALICE, ROOT, mode)).await;
        team.dir("t/sub", (ALICE, ROOT, mode)).await;
        team.file("t/sub/file", (ALICE, ROOT, 0o640)).await;
        team.rest().await;
        team.remove("t").await;

        assert_eq!(team.restore(ALICE, "t", how(Last, false)).await, ["Restored t", "Restored t/sub", "Restored t/sub/file"]);
        let rights = Vec::from_iter(team.tree().into_values().map(|node| node.rights));
        assert_eq!(rights, [(ALICE, ALICE, narrowed), (ALICE, ALICE, narrowed), (ALICE, ROOT, 0o640)]);
    }
}

#[tokio::test(start_paused = true)]
async fn a_member_restores_into_a_team_s_directory_that_it_has_made_again() {
    let team = shared().await;
    team.file("t/file", OF_BOB).await;
    team.rest().await;
    team.remove("t").await;
    team.dir("t", (BOB, TEAM, 0o2770)).await;

    assert_eq!(team.restore(ROOT, "t", how(All, true)).await, ["Skipped t/file"], "nothing says that Bob is a member");
    assert_eq!(team.restore(BOB, "t", how(All, false)).await, ["Restored t/file"]);
}

#[tokio::test(start_paused = true)]
async fn root_restores_into_a_colleague_s_new_directory_that_only_the_team_can_reach() {
    let cases = [
        (SHARED, None),
        ((ALICE, TEAM, 0o2775), Some("nothing shows")),
        ((ALICE, team::GUESTS, 0o2770), Some("nothing shows")),
        ((BOB, TEAM, 0o2770), Some("nothing shows")),
    ];
    for (outer, refusal) in cases {
        let team = Team::new().await;
        team.dir("t", outer).await;
        team.dir("t/p", SHARED).await;
        team.file("t/p/file", OF_ALICE).await;
        team.rest().await;
        team.remove("t/p").await;
        team.dir("t/p", (BOB, TEAM, 0o2770)).await;

        if let Some(reason) = refusal {
            let skipped = team.versions(ROOT, "t/p/file", Some(how(All, false))).await;
            assert!(skipped[0].fate == Some(Fate::Skipped) && skipped[0].reason.as_ref().unwrap().contains(reason), "{skipped:?}");
            team.set_rights("t/p", SHARED).await;
        }
        assert_eq!(team.restore(ROOT, "t", how(All, false)).await, ["Restored t/p/file"]);
        assert_eq!(team.tree()["t/p/file"].rights, OF_ALICE);
    }
}

#[tokio::test(start_paused = true)]
async fn a_listing_waits_only_for_its_own_mount_and_a_restore_for_all() {
    let team = shared().await;
    let mut mounts = Vec::new();
    for name in ["own", "stopped"] {
        let mount = Client::mount(&team.service, name).await;
        let ino = mount.file(team.root, name).await;
        mount.meta.acquire(ino, Use::Write).await.unwrap();
        mount.events.recalls.lock().clear();
        mounts.push((mount, ino));
    }
    let [(own, file), (stopped, _)] = &mounts[..] else { unreachable!() };
    stopped.events.stuck.store(true, Ordering::SeqCst);

    own.meta.history(team.query(ALICE, "t", None)).await.unwrap();
    assert!(own.recalled().contains(file) && stopped.recalled().is_empty());

    let restore = own.meta.history(team.query(ALICE, "t", Some(how(Last, false))));
    assert!(tokio::time::timeout(Duration::from_secs(1), restore).await.is_err());
    assert!(!stopped.recalled().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_user_copies_only_its_own_version_and_only_into_its_own_unnamed_file() {
    let team = shared().await;
    team.file("t/notes", OF_ALICE).await;
    team.rest().await;
    team.append("t/notes").await;
    team.rest().await;
    let before = team.tree();
    let old = team.versions(ALICE, "t/notes", None).await.pop().unwrap();
    assert_ne!(old.size, before["t/notes"].contents);

    assert_eq!(team.copy(BOB, "t/notes", old.id, team.unnamed(BOB).await).await, Err(MetaError::NoSuchVersion));
    for into in [team.unnamed(BOB).await, before["t/notes"].ino, before["t"].ino] {
        assert!(matches!(team.copy(ALICE, "t/notes", old.id, into).await, Err(MetaError::Invalid(_))));
    }

    assert_eq!(team.copy(ALICE, "t/notes", old.id, team.unnamed(ALICE).await).await, Ok(old.size));
    assert_eq!(team.tree(), before);
    team.check();
}

/// The bucket's usage, and the number of its old versions.
fn usage(team: &Team) -> (Amount, u64) {
    team.check();
    let usage = team.service.read(|kv| quota::account(kv, team.bucket, ProjectId::NONE)).unwrap().unwrap().usage;
    (usage.used.zip(usage.unlinked, u64::wrapping_sub), team.service.read(|kv| read::keeping(kv, team.bucket)).unwrap().amount.files)
}

async fn listed(team: &Team) -> u64 {
    team.versions(ROOT, "", None).await.iter().filter(|entry| entry.kind.is_some()).count() as u64
}

#[tokio::test(start_paused = true)]
async fn the_versions_of_renames_count_after_a_migration_and_none_is_dropped() {
    let team = Team::before_migration().await;
    team.dir("0", SHARED).await;
    for number in 0..10 {
        team.file(&format!("0/{number}"), OF_ALICE).await;
    }
    team.rest().await;
    let bytes = usage(&team).0.bytes;

    for number in 0..5 {
        if number == 2 {
            assert_eq!(usage(&team), (Amount { bytes, files: 11 + 2 }, 2), "each rename leaves a record of the directory");
            team.service.raise_format_level(FormatLevel::NEWEST).await.unwrap();
        }
        team.rename(&number.to_string(), &(number + 1).to_string()).await;
        team.rest().await;
    }
    assert_eq!(usage(&team), (Amount { bytes, files: 11 + 5 + 30 }, 5 + 30));
    assert_eq!(listed(&team).await, 60 + 5);

    team.service.set_quota(&n("home"), n(""), None, Some(40)).await.unwrap();
    let refused = Client::gateway(&team.service).await.create(team.root, "more", Kind::File).await;
    assert_eq!(refused.map(drop), Err(MetaError::QuotaExceeded));

    let query = crate::HistoryQuery { bucket: team.bucket, path: b"", cursor: Default::default(), user: None };
    for _ in 0..3 {
        team.service.purge_history(&query, false).await.unwrap();
    }
    assert_eq!(usage(&team), (Amount { bytes, files: 11 }, 0));
}

#[tokio::test(start_paused = true)]
async fn each_version_counts_once_through_links_writes_and_removals() {
    let team = Team::new().await;
    team.file("a", OF_ALICE).await;
    team.rest().await;
    team.link("a", "b").await;
    assert_eq!(usage(&team).0.files, 1, "a further name is no old version");

    team.remove("b").await;
    for (step, from, to) in [("rename", "a", "c"), ("chmod", "c", "d"), ("write", "d", "e"), ("remove", "e", "f")] {
        team.rename(from, to).await;
        match step {
            "chmod" => team.set_rights(to, OF_BOB).await,
            "write" => team.append(to).await,
            "remove" => team.remove(to).await,
            _ => {}
        }
        team.rest().await;
        assert_eq!(usage(&team).0.files, listed(&team).await, "{step}");
    }
}
