"""What the releases have stored keeps its meaning after a migration, and the interfaces of the previous release remain."""
import base64
import contextlib
import copy
import errno
import hmac
import json
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, REPO, run, wait_for
from support.netns import CLONE_NEWNET, LIBC, in_new_thread
from support.releases import definitions, interface
from support.releases.backend_fixtures import (
    ADMIN_TOKENS, CACHED_FILE, ENCRYPTED, REPLICA, SQUASHED_TOKEN, ZONES, cache_status, fixture, migrated, rotate,
)
from support.releases.dataset import digest
from support.releases.fixtures import (
    FSCRYPT, NEWEST_LEVEL, RELEASED_FIXTURES, RELEASED_LEVEL, attached, extract, level_of, unpacked, write_key,
)
from support.releases.protections import LIFECYCLE, VERSIONED, ask
from support.releases.rotated import NEXT_KEYS, OWNER_QUOTAS, owners, predating_secrets
from support.releases.undeleted import BEARER_TOKEN, NOTIFIED, STANDARD_WEBHOOK
from support.releases.versioned import WEBHOOK, WEBHOOK_PORT, events
from support.s3.event_consumers import Receiver, summary
from support.tiers import full

pytestmark = pytest.mark.root


def test_released_encrypted_directories_open_only_with_their_key_and_take_a_new_one(work):
    with unpacked(work, FSCRYPT) as c:
        key, former, newest = (c.root / f"{name}.key" for name in ("disk", "former", "newest"))
        unlock = [HOLDFAST, "disk", "unlock", *c.dirs, "--disk-key-file"]
        assert "another key" in run(*unlock, former, check=False).stderr and c.cluster_files() == []
        run(*unlock, key)
        assert [file["format"] for file in c.cluster_files()] == [8, 8]
        c.migrate()

        write_key(newest)
        c.options = ["--disk-key-file", str(newest), "--disk-old-key-file", str(key)]
        c.start().stop()
        c.options = ["--disk-key-file", str(newest)]
        c.start()

        assert [(disk["path"], disk["state"]) for disk in c.status()["encryption"]] == [(path, "verified") for path in c.dirs]
        c.dataset.verify(c)


@pytest.mark.parametrize("is_migrated", [full(False), True])
@pytest.mark.parametrize("name", ["backup", "backup2"])
def test_a_released_backup_is_restored_before_or_after_the_migration(work, name, is_migrated):
    with unpacked(work, name) as c:
        if is_migrated:
            c.migrate()
        shutil.rmtree(Path(c.data, "meta"))
        c.admin("meta", "restore", c.backup, "--yes")
        assert c.metadata_level() == level_of(name)

        if not is_migrated:
            c.migrate()
        c.start()
        c.assert_level(NEWEST_LEVEL)
        c.dataset.modify(c)
        c.dataset.verify(c)
        c.stop()
        assert c.metadata_level() == NEWEST_LEVEL


@pytest.mark.parametrize("name", ["protected", *map(full, ["cloned", "repacked", "versions", "undeleted", "rotated", "compressed"])])
def test_a_released_hold_keeps_the_data_of_its_backup(work, name):
    with migrated(work, name) as c:
        backed_up = copy.deepcopy(c.dataset)
        backed_up.hold = None
        c.start()
        # No snapshot has the objects, so only the hold keeps them.
        c.cli("snapshot", "schedule", "objects", "--every", "1000d", "--remove")
        for snapshot in json.loads(c.cli("snapshot", "list", "objects", "--json").stdout):
            c.cli("snapshot", "delete", "objects", snapshot["name"])
        for key in c.dataset.objects:
            c.s3().delete_object(Bucket="objects", Key=key)
        wait_for("the objects to be freed", lambda: c.status()["debt"]["deleting"] == 0 and c.status()["backups"]["held_bytes"] > 1 << 20)
        c.stop()
        c.admin("meta", "restore", c.backup, "--yes")
        c.start()
        backed_up.verify(c)


def test_a_code_change_that_a_crash_of_the_release_interrupted_is_finished(work):
    with migrated(work, "reencoding") as c:
        c.start()
        c.cli("cluster", "set", "--repair-share", "90%")
        wait_for("the re-encoding", lambda: not any(bucket.get("reencoding") for bucket in c.status()["buckets"]), 120)
        assert c.status()["repair"]["reencoded_stripes"] > 0 or c.status()["repack"]["copied_bytes"] > 0
        c.stop()
        # The former code, 2+1, would not survive this.
        for osd in (1, 2):
            shutil.rmtree(Path(c.data, f"osd.{osd}"))
        c.start()
        c.dataset.verify(c)


@pytest.mark.full
def test_a_released_scoped_token_keeps_its_limits(work):
    with migrated(work, "nodes3") as c:
        c.start()
        reader, other = (c.lab.mount(bucket, bucket, token=str(c.scoped_token), start=False) for bucket in ("home", "objects"))
        for level in (RELEASED_LEVEL, NEWEST_LEVEL):
            c.assert_level(level)
            reader.start()
            assert Path(reader.path("symlink")).read_bytes() == Path(c.path("symlink")).read_bytes()
            with pytest.raises(OSError) as refused:
                Path(reader.path("new")).touch()
            assert refused.value.errno == errno.EROFS
            reader.stop()
            assert "does not allow the bucket objects" in other.run(*other.command(), check=False).stderr
            c.admin("upgrade")


@pytest.mark.full
def test_a_released_lingering_session_ends_and_its_token_still_squashes_root(work):
    with fixture(work, "nodes9") as c:
        c.start()
        c.dataset.modify(c)
        wait_for("the session to end", lambda: [each["kind"] for each in ask(c, "client", "list")].count("mount") == 1)

        squashed = c.lab.mount("squashed", "home", token=str(c.root / SQUASHED_TOKEN))
        assert Path(squashed.path("symlink")).read_bytes() == Path(c.path("symlink")).read_bytes()
        with pytest.raises(PermissionError):
            Path(squashed.path("by-root")).touch()


@pytest.mark.full
def test_released_admin_tokens_keep_their_rights(work):
    def allowed(*command):
        remote = [HOLDFAST, *command, "--cluster", c.nodes[1].address, "--token-file"]
        results = {name: c.mount.run(*remote, c.root / f"{name}.token", check=False) for name in ADMIN_TOKENS}
        assert "revoked" in results["revoked"].stderr.replace("revoked.token", "")
        return {name for name, result in results.items() if result.returncode == 0}

    with migrated(work, "nodes4") as c:
        c.start()
        c.cli("bucket", "create", "k8s-data")
        for level in (RELEASED_LEVEL, NEWEST_LEVEL):
            c.assert_level(level)
            assert allowed("snapshot", "list", "home") == {"admin", "reader"}
            assert allowed("quota", "set", "k8s-data", "--files", level) == {"admin", "prefix"}
            c.admin("upgrade")


@pytest.mark.full
@pytest.mark.parametrize("name", ["nodes4", "cached"])
def test_a_released_disk_cache_serves_its_data(work, name):
    with migrated(work, name) as c:
        # The nodes repack the file at their first startup, and its new stripe is not in the cache.
        for may_miss in (name == "nodes4", False):
            c.start()
            if may_miss:
                c.admin("repack")
            found = cache_status(c)["used_bytes"]
            data = Path(c.path(CACHED_FILE)).read_bytes()
            cache = cache_status(c)
            assert digest(data) == c.dataset.files[CACHED_FILE]
            assert found >= len(data) and cache["errors"] == cache["damaged_reads"] == 0, cache
            assert may_miss or (cache["hit_bytes"] >= len(data) and cache["miss_bytes"] == 0), cache
            c.admin("upgrade")
            c.stop()


def contents(s3, bucket):
    keys = [entry["Key"] for entry in s3.list_objects_v2(Bucket=bucket)["Contents"] if not entry["Key"].endswith("/")]
    return {key: digest(s3.get_object(Bucket=bucket, Key=key)["Body"].read()) for key in keys}


def regular(files):
    return {name: value for name, value in files.items() if name not in ("symlink", "team/project/link")}


@pytest.mark.full
@pytest.mark.parametrize("name", ["nodes5", "nodes6", "nodes7", "nodes8", "nodes9"])
def test_a_released_replica_keeps_its_points_and_follows_its_source(work, name):
    with migrated(work, name) as c:
        c.start()
        target = c.second_site().start()
        assert sorted(node["zone"] for node in c.status()["nodes"]) == ZONES
        assert contents(target.s3(), REPLICA) == regular(c.dataset.points[-1])
        points = [point["name"] for point in ask(target, "snapshot", "list", REPLICA)]
        for upgraded in (None, target, c):
            if upgraded:
                upgraded.cli("admin", "upgrade")
            c.dataset.modify(c)
            for bucket in (REPLICA, VERSIONED):
                target.cli("replica", "sync", bucket)
                target.cli("replica", "verify", bucket, "--deep")
            assert contents(target.s3(), REPLICA) == regular(c.dataset.files)
        for number, (point, files) in enumerate(zip(points[-2:], c.dataset.points, strict=True)):
            target.cli("bucket", "clone", REPLICA, f"point-{number}", "--snapshot", point)
            assert contents(target.s3(), f"point-{number}") == regular(files)
        target.cli("replica", "promote", VERSIONED, "--with-settings")
        c.dataset.verify_versions(target.s3())


@pytest.mark.full
@pytest.mark.parametrize("name", ["nodes6", "nodes7", "nodes8", "nodes9"])
def test_a_released_replica_is_promoted_with_its_versions_and_keys(work, name):
    with migrated(work, name) as c:
        target = c.second_site().start()
        target.cli("replica", "promote", REPLICA, VERSIONED, "--with-keys")
        assert c.dataset.read_versions(target.s3(), REPLICA) == c.dataset.kept
        c.dataset.verify_changed_key(target)


@pytest.mark.full
def test_a_released_replica_keeps_the_quotas_of_owners_and_its_list_of_exposed_keys(work):
    with migrated(work, "nodes8") as c:
        target = c.second_site().start()
        assert c.dataset.changed_key[0] in str(predating_secrets(target))

        target.cli("replica", "promote", REPLICA, "--with-settings")
        found = owners(target, REPLICA)
        assert {owner: found[owner]["quota"] for owner in OWNER_QUOTAS} == OWNER_QUOTAS


@pytest.mark.full
@pytest.mark.parametrize("name", ["rotated", "nodes8", "vault8", "compressed"])
def test_a_released_key_file_rotates_a_released_cluster_again(work, name):
    with migrated(work, name) as c:
        c.start()
        assert c.dataset.owner_key[0] not in str(predating_secrets(c))

        rotate(c, c.root / NEXT_KEYS)
        assert c.dataset.owner_key[0] in str(predating_secrets(c)) and c.status()["key_generation"] == 3
        c.dataset.verify_changed_key(c)
        c.dataset.verify_owners(c)
        c.stop()


class FixtureReceiver(Receiver):
    """Listens at the address that the fixtures' webhook has. Create it only in a namespace of the lab."""

    def server_bind(self):
        self.server_address = ("127.0.0.1", WEBHOOK_PORT)
        super().server_bind()


def receivers_beside(nodes, stack):
    return [stack.enter_context(in_new_thread(LIBC.setns, [node.namespace.fd, CLONE_NEWNET], FixtureReceiver)) for node in nodes]


def posts(receivers, path):
    return [(headers, body) for receiver in receivers for target, headers, body in list(receiver.attempts) if target.endswith(path)]


def assert_signed(headers, body, key):
    signed = f"{headers['webhook-id']}.{headers['webhook-timestamp']}.".encode() + body
    assert f"v1,{base64.b64encode(hmac.digest(key, signed, 'sha256')).decode()}" in headers["webhook-signature"].split()


@pytest.mark.full
@pytest.mark.parametrize("name", ["versions", "nodes6", "vault6", "undeleted", "nodes7", "vault7", "rotated", "nodes8", "vault8"])
def test_a_released_webhook_and_cursor_continue(work, name):
    def delivered():
        return {key for receiver in receivers for _, key in summary(receiver.records())}

    with migrated(work, name) as c, contextlib.ExitStack() as stack:
        c.start()
        if name.startswith("nodes"):
            receivers = receivers_beside(c.nodes, stack)
            wait_for("the event that has waited", lambda: "hook/waiting" in delivered(), 120)
            wait_for("a health message", lambda: any(m.get("type") == "health" for r in receivers for m in list(r.messages)), 120)
        else:
            receivers = [stack.enter_context(Receiver())]
            c.cli("webhook", "set", WEBHOOK, "--url", f"{receivers[0].url}/fixture")
        for key in ("hook/before", "hook/after"):
            c.s3().put_object(Bucket="home", Key=key)
            wait_for(key, lambda key=key: key in delivered())
            feed = events(c, "--after", c.dataset.cursor)
            assert feed[:len(c.dataset.events)] == c.dataset.events and ["created", "file", key, None, 0] in feed
            c.admin("upgrade")
        assert len(posts(receivers, "/fixture")) >= 2
        for headers, body in posts(receivers, "/fixture"):
            assert_signed(headers, body, c.dataset.webhook_secret.encode())
        c.stop()


@pytest.mark.full
@pytest.mark.parametrize("name", ["nodes7", "nodes8", "nodes9"])
def test_a_released_webhook_keeps_its_standard_secret_its_token_and_the_details_of_a_waiting_event(work, name):
    with migrated(work, name) as c, contextlib.ExitStack() as stack:
        c.start()
        c.admin("upgrade")
        receivers = receivers_beside(c.nodes, stack)
        headers, body = wait_for("the event that has waited", lambda: posts(receivers, f"/{STANDARD_WEBHOOK}"), 120)[0]

        assert_signed(headers, body, base64.b64decode(c.dataset.standard_secret.removeprefix("whsec_")))
        assert headers["authorization"] == f"Bearer {BEARER_TOKEN}"

        [record] = json.loads(body)["Records"]
        assert (record["s3"]["bucket"]["name"], record["s3"]["object"]["key"]) == (NOTIFIED, "waiting.jpg")
        assert record["s3"]["object"]["userMetadata"]["X-Amz-Meta-Note"] == "fixture" and "Boto3" in record["source"]["userAgent"]


@pytest.mark.full
@pytest.mark.parametrize("name", ["vault", "vault6", "vault7", "vault8", "vault9"])
def test_a_released_replica_is_recovered_from_its_store_alone(work, name):
    with fixture(work, name) as c:
        shutil.rmtree(c.data)
        c.options = [*c.options[2:], "--recover"]
        c.start()
        c.admin("meta", "confirm")
        for level in (RELEASED_LEVEL, NEWEST_LEVEL):
            c.assert_level(level)
            assert [contents(c.s3(), REPLICA)] == c.dataset.points
            c.dataset.verify(c)
            c.admin("upgrade")
        c.stop()


@pytest.mark.full
@pytest.mark.parametrize("name", ["repacked", "versions", "undeleted", "rotated"])
def test_a_released_export_is_imported(work, name):
    root, dataset = extract(work, name)
    with attached(Path(work), name) as c:
        c.start()
        c.cli("cluster", "set", "--disks-encrypted")
        c.cli("cluster", "import", root / "settings.json")
        dataset.temporary_key = []
        for key in ("large", "copy"):
            dataset.put(c.s3(), key, 100)
        dataset.write(c, "fragmented-small", 100)
        dataset.verify_keys(c)
        dataset.verify_policy(c.s3())
        assert c.s3().get_bucket_lifecycle_configuration(Bucket=VERSIONED)["Rules"] == LIFECYCLE


def test_released_grpc_definitions_and_chart_values_remain():
    released = set((RELEASED_FIXTURES / "definitions.txt").read_text().splitlines())
    assert len(released) > 400 and sorted(released - definitions.observe(REPO)) == []


@pytest.mark.full
@pytest.mark.parametrize("name", ["external", *ENCRYPTED])
def test_a_directory_that_is_recovered_from_etcd_migrates_the_cluster_or_takes_its_level(work, name):
    with fixture(work, name) as c:
        for level in (RELEASED_LEVEL, NEWEST_LEVEL):
            shutil.rmtree(c.data)
            c.start()
            c.assert_level(level)
            c.dataset.verify(c)
            c.admin("upgrade")
            c.stop()


@pytest.mark.parametrize("part", interface.PARTS)
def test_released_flags_json_fields_and_metric_names_remain(work, part):
    released = set((RELEASED_FIXTURES / f"interface-{part}.txt").read_text().splitlines())
    assert sorted(released - interface.observe_part(part, Path(work))) == []
