"""Root follows the pages for everyday use, one after the other, on one packaged host."""
import json
import re
import time

import pytest

from support.servers.identity_providers import SigningKey, encoded
from support.systemd import deployments, packages, site as sites
from support.systemd.deployments import ONE_HOST, store, verify, wait_until_healthy
from support.systemd.machine import Machine
from support.systemd.site import Site
from support.transcripts import blocks

pytestmark = sites.MARKS
site, journals = sites.site, sites.journals

BUCKETS, EVENTS, S3, SNAPSHOTS, UNDELETE = "use/buckets.md", "use/events.md", "use/s3.md", "use/snapshots.md", "use/undelete.md"
KEYS, SIGN_IN, TLS, TRUST = "secure/keys-and-policies.md", "secure/sign-in.md", "secure/tls-and-proxies.md", "secure/trust.md"
BENCHMARK, DISK, MONITOR = "operate/benchmark.md", "recover/a-disk.md", "operate/monitor.md"
FILES, AWS = "/srv/files", "aws --endpoint-url http://127.0.0.1:9000"
# The variables that the pages send the reader to.
CLIENT = blocks(S3, "Clients", "sh").splitlines()[0] + "\n"


@pytest.fixture(scope="module")
def a(site: Site) -> Machine:
    return deployments.one_host(site)


def test_quotas(a: Machine) -> None:
    a.compare(BUCKETS, "Set a quota", "Change or remove a quota", "Limit users and groups", "See your own usage")
    assert "(live only)" in a.follow(BUCKETS, "Leave versions out of a quota")
    assert "teams/ml" not in a("holdfast quota list")


def test_the_life_of_a_bucket(site: Site, a: Machine) -> None:
    a.compare(BUCKETS, "Clone a bucket", "Rename a bucket", "Delete a bucket", "Watch a clone or a deletion")
    a("holdfast snapshot delete home nightly --yes")

    assert "2+1" in a.follow(BUCKETS, "Create a bucket")
    a.follow(BUCKETS, "Change the code")
    a.write("keep.json", blocks(BUCKETS, "Give a team a limited bucket", "json"))
    assert "home" not in site.replay(BUCKETS, "Give a team a limited bucket")

    a("holdfast bucket delete scratch --yes")
    a.follow("use/mount.md", "Several mounts on one machine")
    a("touch /srv/scratch/file; umount /srv/scratch")


def test_snapshots_and_versions(site: Site, a: Machine) -> None:
    a.compare(SNAPSHOTS, "Take a snapshot", "Get a deleted file back", "See what has changed", "Restore a directory or a bucket",
              "Take snapshots on a schedule", "Space", "Backing up a snapshot")
    assert "./project/notes.txt" in a("tar -tf home.tar")

    a(f"rm -r {FILES}/project; holdfast snapshot delete home monday --yes")
    for heading in ["From a version", "From a snapshot"]:
        assert site.replay(UNDELETE, heading) == "draft\n"


def test_s3(a: Machine) -> None:
    a("echo picture > logo.png")
    a.follow(S3, "Clients", "Keep versions", "Lock objects", "Expire objects", "Publish an object", "CORS")
    assert a("cat logo.png") == "picture\n" and "locked" in a("holdfast bucket list")

    a(f"{CLIENT}{AWS} s3 mb s3://photos")
    a.follow(BUCKETS, "Trees for S3 users")
    assert {bucket["name"]: bucket["shape"] for bucket in a.status()["buckets"]}["work"] == "tree"


def test_events(a: Machine) -> None:
    a.write("receiver.py", blocks(EVENTS, "Write a receiver", "python"))
    pid = a("python3 receiver.py > printed 2> receiver.log & echo $!")
    a.wait("curl --silent --output /dev/null http://127.0.0.1:8080")

    a.follow(EVENTS, "Send events to a webhook", after=CLIENT)
    assert blocks(EVENTS, "Send events to a webhook", "text") in a.wait("grep cat.jpg printed")
    a.compare(EVENTS, "Follow the feed", "Find out who did it")
    assert "acknowledged" in a.follow(EVENTS, "Hear of failures")

    a(f"holdfast webhook delete thumbs --yes; holdfast webhook delete ops --yes; kill {pid}")


def test_keys_and_policies(site: Site, a: Machine) -> None:
    before = a("cat /mnt/disk1/holdfast/credentials")
    a.follow(KEYS, "The root key")
    assert a("cat /mnt/disk1/holdfast/credentials") != before
    assert "deleted the key" in a.follow(KEYS, "Access keys")

    a.write("table.json", '{"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": "s3:GetObject", "Resource": "*"}]}')
    assert "SessionToken" in a.follow(KEYS, "Temporary keys", after=CLIENT)

    def save_policy(command: str) -> None:
        if "policy.json" in command:
            key = a("sed -n 's/^aws_access_key_id = //p' alice.credentials").strip()
            a.write("policy.json", blocks(KEYS, "Give a key one prefix", "json").replace("ACCESS_KEY_ID", key))

    site.replay(KEYS, "Give a key one prefix", prepare=save_policy)
    assert a(f"cat {FILES}/alice/hello.txt") == "hello\n"
    a.follow(KEYS, "Public access block", after=CLIENT)
    assert "403" in a.refuses("curl --fail --silent --show-error http://127.0.0.1:9000/home/logo.png")


def test_a_key_is_disabled_and_enabled(site: Site, a: Machine) -> None:
    site.replay(KEYS, "Expire or disable a key")
    listing = f"AWS_SHARED_CREDENTIALS_FILE=auditor.credentials {AWS} s3api list-buckets"
    assert "InvalidAccessKeyId" in a.refuses(listing)

    a("holdfast key set auditor --enable")
    assert "home" in a(listing)
    a("holdfast key delete auditor --yes")


def test_updatedb_is_told_the_type_of_the_mount(a: Machine) -> None:
    """The machine has no `locate`, so the test writes a file in the form of Debian's."""
    a.write("/etc/updatedb.conf", 'PRUNE_BIND_MOUNTS="yes"\nPRUNEPATHS="/tmp /media"\nPRUNEFS="NFS nfs4 proc"\n')
    a.follow("use/mount.md", "Keep updatedb out")

    pruned = a(". /etc/updatedb.conf; echo $PRUNEFS").split()
    assert {a(f"findmnt --noheadings --output FSTYPE {FILES}").split()[-1], "NFS", "nfs4", "proc"} <= set(pruned)


def test_signing_in(a: Machine) -> None:
    """The provider's keys come from a file, because the machine reaches no provider."""
    create_key, _, commands = blocks(SIGN_IN, "Set it up", "sh").partition("\n")
    a.write("staff.json", blocks(SIGN_IN, "Give each user a prefix", "json"))
    key = re.findall(r"aws_access_key_id = (\w+)", a(create_key))[0]

    signer, rules = SigningKey(), blocks(SIGN_IN, "Set it up", "toml").replace("KEY_ID", key)
    [issuer] = re.findall(r'issuer = "(.*)"', rules)
    claims = {"iss": issuer, "aud": "holdfast", "sub": "ada", "groups": ["staff"], "exp": int(time.time()) + 3600}
    message = ".".join(encoded(json.dumps(part).encode()) for part in ({"alg": "RS256", "kid": signer.id}, claims))
    a.write("id.jwt", f"{message}.{encoded(signer.sign(message.encode(), 'RS256'))}")
    a.write("/etc/holdfast/jwks.json", json.dumps({"keys": [signer.jwk()]}))
    a.write("oidc.secret", "secret")
    a.write("oidc.toml", re.sub(r"console-url.*\n.*", 'jwks-file = "/etc/holdfast/jwks.json"', rules))
    assert 'role staff: matches, as the user "ada"' in a(commands)

    variables = blocks(SIGN_IN, "Programs", "sh").replace("https://s3.example.org", "http://127.0.0.1:9000")
    sign_in = ('aws --endpoint-url "$AWS_ENDPOINT_URL" sts assume-role-with-web-identity --role-session-name ada'
               ' --role-arn "$AWS_ROLE_ARN" --web-identity-token "file://$AWS_WEB_IDENTITY_TOKEN_FILE"')
    assert "SessionToken" in a(variables + sign_in)


def test_links_to_folders(a: Machine) -> None:
    for heading in ["Create a link", "Accept uploads"]:
        assert "/_console/shared.html#" in a.follow("use/share-a-folder.md", heading)
    assert "deleted the key" in a.follow("use/share-a-folder.md", "End a link")


def test_the_console_the_metrics_and_other_settings(a: Machine) -> None:
    assert "/_console/#link=" in a.follow("use/console.md", "Open it")
    a.compare(MONITOR, "Find out where a file is stored")
    a.compare("operate/space.md", "See what takes the space")

    a.follow(MONITOR, "Serve the metrics")
    a.follow(S3, "Serve other machines")
    a.follow(TLS, "Policy conditions")
    a.follow("operate/space.md", "Capacity", "Compression")
    assert "zstd" in a("holdfast status")
    assert "holdfast_health 0" in a.wait("curl --fail --silent http://10.0.0.1:9400/metrics")
    a("curl --fail http://10.0.0.1:9000/_readyz")

    assert "declared" in a.follow(TRUST, "Encryption at rest")


def test_disks(a: Machine) -> None:
    store(a, FILES, "first")
    for heading in ["Find the drive", "Take a disk offline", "Rebuilding an OSD in place"]:
        a.follow(DISK, heading)
        wait_until_healthy(a)

    a.add_disks("disk8", kind="xfs", before="holdfast")
    a.compare("operate/grow-and-shrink.md", "Retiring a working disk")
    wait_until_healthy(a)
    a.compare("operate/maintain.md", "Scrub")
    a.follow("recover/by-symptom.md", "Files are unreadable")
    verify(a, FILES)


def test_a_stopped_cluster_is_inspected(a: Machine) -> None:
    a("holdfast key create contractor > /dev/null")
    assert "deleted the key" in a.follow("recover/the-metadata.md", "Removed rights return")

    a("systemctl stop holdfast")
    assert "inode" in a(blocks("recover/the-metadata.md", "Inspecting stored records", "sh"))
    a("systemctl start holdfast")


def test_benchmarks(a: Machine) -> None:
    """A reader chooses one line of a section. Further flags shorten each run from many minutes."""
    def run_line(heading: str, containing: str, flags: str) -> None:
        [line] = [line for line in blocks(BENCHMARK, heading, "sh").replace("\\\n", "").splitlines() if containing in line]
        a(f"{line.partition(' # ')[0]} --quick --rounds 1 {flags}")

    run_line("The mount", "a running cluster", "--size 16M --job seq-read --settle 0")
    a(blocks(BENCHMARK, "Latency under load", "sh").replace("30s", "1s --quick --rounds 1 --size 16M --settle 0"))
    run_line("Metadata operations", "everyday", "--files 20 --entries 20 --settle 0")

    a("mkdir /mnt/a /mnt/b; for point in /mnt/a /mnt/b; do holdfast mount /mnt/disk1/holdfast $point --bucket work --background; done")
    run_line("Mounts that write together", "report/", "--job one-directory --settle 0")
    a("umount /mnt/a /mnt/b")


def test_another_machine_mounts_one_host(site: Site, a: Machine) -> None:
    x = site.add("x")
    x.install(packages.current())
    site.replay(ONE_HOST, "Mount from other machines")
    x.follow(ONE_HOST, "Mount from other machines")

    store(x, FILES, "remote")
    verify(x, FILES)
    assert a(f"sha256sum < {FILES}/files/remote") == x("sha256sum < files/remote")
    wait_until_healthy(a)


def test_one_host_serves_https(a: Machine) -> None:
    a("openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=a -addext subjectAltName=DNS:a -keyout privkey.pem -out fullchain.pem")
    a.follow(TLS, "Install or renew the certificate of a node", "Turn on HTTPS for a node")
    a.wait("curl --fail --cacert fullchain.pem https://a:9000/_readyz")
