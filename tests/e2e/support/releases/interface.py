"""Lists the names that programs depend on: commands, flags, mount options, JSON fields, metrics and exit codes."""
import contextlib
import fcntl
import json
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from cluster import HOLDFAST, run, wait_for
from support.loopback import Site, address, cli
from support.releases.backend_fixtures import ThreeNodes, cache_flags, external, rotate, three_nodes
from support.releases.fixtures import FIXTURES, FSCRYPT, FixtureCluster, attached
from support.releases.protections import TEN_YEARS, ProtectedDataset
from support.s3.access import client
from support.s3.event_consumers import Receiver, put_rules, rule
from support.servers.identity_providers import Provider, role, temporary_key
from support.sign_in import load

MOUNT_OPTIONS = (
    "ro,rw,dev,nodev,suid,nosuid,noexec,exec,noatime,atime,relatime,allow_other,default_permissions,defaults,_netdev,auto,noauto,user,"
    "nouser,users,owner,group,nofail,x-systemd.automount,binding=fuser,binding=dev,max_write=1M,read_ahead=1M,max_background=128,threads=4,"
    "syncfs,nosyncfs,dirsync,local_lock,strictatime,nodiratime,async,acl,user_xattr,comment=x"
)
PARTS = ("single", "nodes", "external", "protection", "administration", "replication", "history", "security", "owners")
# Released commands that the help of their parent does not list.
UNLISTED = {
    "": ["fs", "csi"],
    "admin": ["osd", "meta", "scrub", "clients", "locks", "evict"],
    "cluster": ["token", "ok-to-stop", "remove"],
}
JSON_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}


def command_line(*command: str) -> Iterator[str]:
    text, name = run(HOLDFAST, *command, "--help").stdout, " ".join(["holdfast", *command])
    yield f"command {name}"
    for short, long, value in re.findall(r"^  (?:(-\w), |    )(--[\w-]+)( <)?", text, re.M):
        yield from (f"flag {name} {flag}{' VALUE' if value else ''}" for flag in (short, long) if flag)
    for aliases in re.findall(r"\[alias(?:es)?:\s+([^]]*)]", text):
        yield from (f"flag {name} {alias}" for alias in aliases.split(", "))
    children = re.findall(r"^  ([a-z][\w-]*)", "".join(re.findall(r"[Cc]ommands:\n((?:.+\n)+)", text)), re.M)
    if "bucket" in children:
        # It was once listed as an alias of `fs`.
        yield f"flag {name} bucket"
    for child in {*children, *UNLISTED.get(" ".join(command), [])}:
        if child != "help":
            yield from command_line(*command, child)


def json_fields(path: str, value: object) -> Iterator[str]:
    """One line for each field, and one for its type unless it is null."""
    yield f"json {path}"
    if value is not None:
        yield f"json {path} {JSON_TYPES[type(value)]}"
    if isinstance(value, dict):
        for key, item in value.items():
            yield from json_fields(f"{path}.{key}", item)
    elif isinstance(value, list):
        for item in value:
            yield from json_fields(f"{path}[]", item)


def metrics(text: str) -> Iterator[str]:
    yield from (f"metric {family}" for family in re.findall(r"^# TYPE (.*)", text, re.M))
    for name, labels in re.findall(r"^(\w+)\{(.*)}", text, re.M):
        yield from (f"label {name} {label}" for label in re.findall(r'(\w+)="', labels))


def observe(c: FixtureCluster) -> set[str]:
    """Starts a new cluster with every released mount option, uses it and returns its interface."""
    c.options += ["-o", MOUNT_OPTIONS]
    c.start()
    c.dataset.populate(c)
    c.dataset.verify(c)
    c.admin("meta", "snapshot")
    c.admin("scrub")
    c.admin("scrub", "--deep")
    wait_for("repair to be idle", lambda: c.status()["repair"]["state"] == "idle")
    wait_for("a copy of the metadata database", lambda: c.status()["metadata"]["copies"])
    names = {*command_line(), *metrics(c.admin("metrics").stdout)}
    names.update(f"output {word}" for word in re.findall(r"^([a-z]\w*)(?::|$)", c.output, re.M))
    for command in ("status", "fs list", "admin osd list", "admin unreadable", "admin meta check"):
        names.update(json_fields(f"{command} $", json.loads(run(HOLDFAST, *command.split(), "--data", c.data, "--json").stdout)))
    for command in ("status", "status --no-such-flag", "fs delete missing", "fs create home", "admin osd remove 99"):
        names.add(f"exit {command}: {run(HOLDFAST, *command.split(), '--data', c.data, check=False).returncode}")
    c.stop()
    return names


def observe_status(kind: str, run: Callable[..., Any], data: str) -> set[str]:
    """Background work fills some fields after startup, so this waits for the released ones. The caller reports those that never come."""
    path, names = f"{kind}: status $", set[str]()
    lines = (line for file in FIXTURES.glob("level*/interface-*.txt") for line in file.read_text().splitlines())
    released = {line for line in lines if line.startswith(f"json {path}")}

    def is_complete() -> bool:
        answer = run(HOLDFAST, "status", "--data", data, "--json")
        names.update(json_fields(path, json.loads(answer.stdout)))
        return released <= names

    if not is_complete():
        with contextlib.suppress(AssertionError):
            wait_for("the released fields of the status", is_complete)
    return names


def observe_process(kind: str, run: Callable[..., Any], data: str, *commands: str) -> set[str]:
    """The metrics of a running process and the JSON of its `commands`."""
    names = {f"{kind}: {name}" for name in metrics(run(HOLDFAST, "admin", "metrics", "--data", data).stdout)}
    for command in commands:
        if command == "status":
            names |= observe_status(kind, run, data)
            continue
        names.update(json_fields(f"{kind}: {command} $", json.loads(run(HOLDFAST, *command.split(), "--data", data, "--json").stdout)))
    return names


def observe_nodes(c: ThreeNodes) -> set[str]:
    """Founds a cluster, uses it and returns the interface of its leader and of a remote mount."""
    c.found()
    c.dataset.populate(c)
    wait_for("full health", lambda: c.status()["health"] == "ok")
    leader = c.lab.leader()
    names = observe_process("node", run, leader.data, "status", "cluster token --list", "key create reports --bucket home", "key list")
    leader.token("--client", "--bucket", "home", "--read-only", "--expires", TEN_YEARS)
    names |= observe_process("node", run, leader.data, "cluster token --list", "admin clients")
    verdict = json.loads(leader.cli("cluster", "ok-to-stop", "b", "--json", check=False).stdout)
    names.update(json_fields("node: cluster ok-to-stop $", {**verdict, "reasons": verdict["reasons"][:0]}))
    names |= observe_process("mount", c.mount.run, c.mount.mnt, "status")
    for kind, host in (("node", leader), ("mount", c.mount)):
        names.update(f"{kind}: output {word}" for word in re.findall(r"^([a-z]\w*)(?::|$)", host.output, re.M))
    for command in ("cluster remove missing", "cluster voters 2", "cluster voters 3", "key delete missing", "admin upgrade"):
        names.add(f"node: exit {command}: {leader.cli(*command.split(), check=False).returncode}")
    return names


def observe_external(c: FixtureCluster) -> set[str]:
    """Starts a new cluster on etcd and an S3 store, uses it and returns its interface."""
    c.start()
    c.dataset.populate(c)
    return observe_process("external", run, c.data, "status")


def observe_protection(c: FixtureCluster) -> set[str]:
    """Starts a new cluster, and returns the interface of snapshots, quotas, holds and locks."""
    c.options += ["-o", "nosnapdir,snapdir,snapdir=.snapshots"]
    c.start()
    dataset = ProtectedDataset()
    dataset.populate(c)
    dataset.populate_level_3(c)
    dataset.back_up(c, c.backup)
    c.cli("snapshot", "create", "home", "third")
    with open(c.path("sparse"), "rb") as locked:
        fcntl.flock(locked, fcntl.LOCK_EX)
        names = observe_process(
            "protection", run, c.data, "status", "fs list", "key list", "admin clients", "admin locks", "admin meta holds",
            "snapshot list home", "snapshot list objects", "snapshot schedule home --every 1h --keep 24h",
            "snapshot restore home first --path history", "quota set home --files 9000", "quota list")
    for command in ("snapshot create home first", "snapshot delete home missing", "snapshot delete home third",
                    "quota set missing --files 1", "quota remove home", "admin meta release 99", f"admin meta release {dataset.hold}",
                    "admin evict 99 --yes"):
        names.add(f"protection: exit {command}: {c.cli(*command.split(), check=False).returncode}")
    return names


def observe_administration(c: ThreeNodes) -> set[str]:
    """The interface of remote commands, clones, the disk cache and supervision. One node is enough."""
    node, mount = c.nodes[0].init(), c.mount
    Path(node.token("--client")).rename(c.token)
    (c.root / "cache").mkdir()
    mount.seeds = [node]
    mount.start("--supervise", "-o", "nowrite_behind,write_behind,nocolocate,colocate", *cache_flags(c.root))
    token = node.token("create", "operator", "--admin")
    remote = f"--cluster {node.address} --token-file {token}"
    node.cli("snapshot", "create", "home", "empty")
    c.dataset.write(c, "file", 300_000)
    names = {f"supervised: output {word}" for word in re.findall(r"^([a-z]\w*)(?::|$)", mount.output, re.M)}

    def ask(command: str, *flags: str, check: bool = True) -> Any:
        return mount.run(HOLDFAST, *command.format(mount=mount.mnt, token=token, remote=remote).split(), *flags, check=check)

    for command in ("cache warm {mount}", "admin restart {mount}", "bucket clone home copy {remote}", "bucket clone home copy {remote}",
                    "bucket rename copy moved {remote}", "bucket rename missing other {remote}", "bucket delete moved {remote}",
                    "bucket delete moved --recursive --yes {remote}", "cluster token create more --admin {remote}", "generate proto"):
        names.add(f"exit {command}: {ask(command, check=False).returncode}")
    for command in ("cache status {mount}", "cluster token inspect {token}", "cluster token list {remote}", "bucket list {remote}",
                    "bucket jobs {remote}", "info file --bucket home {remote}", "info / --bucket home {remote}",
                    "snapshot diff home empty {remote}", "snapshot restore home empty --dry-run {remote}", "admin osd list {remote}"):
        names.update(json_fields(f"{command} $", json.loads(ask(command, "--json").stdout)))
    names |= observe_process("supervised", mount.run, mount.mnt, "status")
    mount.stop()
    return names


def observe_replication(site: Site) -> set[str]:
    """The interface of replicas, exports, imported keys, zones and the commands at the top level."""
    source = site.node("a", "--init", "--osds", 1, "--zone", "east").start()
    options = "on_loss=continue,on-loss=stop,x-holdfast.containers"
    target = site.process("b", "up", "data", "--osds", 1, "--s3", "0", "--mount", "mnt", "-o", options, mount=True)
    site.callback(target.destroy)
    target.start()
    source.s3().put_object(Bucket="home", Key="file", Body=bytes(100_000))
    token = site.token(source, "create", "site-b", "--replica", "--bucket", "home")
    cli(source, "key", "create", "reports", "--bucket", "home", "--read-only")
    cli(source, "quota", "set", "home", "--bytes", "1G")
    export = site.work / "settings.json"
    export.write_text(cli(source, "cluster", "export", "--with-secrets").stdout)
    cli(target, "replica", "create", "copy", "--from", f"{address('a')}/home", "--token-file", token)
    names = set(json_fields("cluster export $", json.loads(export.read_text())))
    names |= observe_process("replica", run, target.data, "replica sync copy", "replica verify copy --deep", "replica status", "status")
    names |= observe_process("source", run, source.data, "replica status", "status", "token list", "node list", "disk list", "client list",
                             "bucket info home", "info home:/file")
    for command in ("replica pause copy", "replica resume copy", "replica set copy --every 1h", "replica sync missing", "admin repack",
                    "scrub --quick", "disk set 0 --class ssd", "cluster import {export} --dry-run", "cluster import {export}"):
        names.add(f"replica: exit {command}: {cli(target, *command.format(export=export).split(), check=False).returncode}")
    return names | observe_process("promoted", run, target.data, "replica promote copy", "snapshot list", "key list")


def observe_history(c: FixtureCluster, receiver: Receiver) -> set[str]:
    """The interface of versions in trees, events, webhooks and changes of keys."""
    c.options += ["--console", "127.0.0.1:0"]
    s3 = c.start().s3()
    c.cli("bucket", "set", "home", "--keep-versions", "7d", "--keep-events", "1d")
    c.cli("webhook", "create", "hook", "--url", receiver.url, "--bucket", "home", "--health")
    c.cli("key", "create", "reports", "--read-only")
    put_rules(s3, "home", [rule("hook")])
    for key in ("kept", "kept", "deleted"):
        s3.put_object(Bucket="home", Key=key, Body=b"data")
    s3.delete_object(Bucket="home", Key="deleted")
    receiver.wait(4)
    c.cli("webhook", "test", "hook")
    wait_for("a health message", lambda: any(message.get("type") == "health" for message in list(receiver.messages)))

    names = {f"history: output {word}" for word in re.findall(r"^([a-z]\w*)(?::|$)", c.output, re.M)}
    for _, headers, body in list(receiver.attempts):
        names.update(f"webhook header {header.lower()}" for header in headers if header.lower().startswith("webhook-"))
        # The conditions depend on the machine.
        message = {name: [] if name in ("conditions", "raised", "cleared") else value for name, value in json.loads(body).items()}
        names.update(json_fields(f"webhook {message.get('type', 'event')} $", message))
    for line in c.cli("events", "home", "--all", "--json").stdout.splitlines():
        names.update(json_fields("events $", json.loads(line)))
    names |= observe_process("history", run, c.data, "versions list home:/", "versions restore home:/deleted", "webhook list",
                             "versions purge home:/kept --yes", "key set reports --new-secret", "bucket info home", "disk list")
    for command in ("versions restore home:/ --dry-run", "versions list missing:/", "events missing", "events home --after 17",
                    "webhook test missing", "webhook delete hook", "key set missing --read-only", "disk clear 0", "console"):
        names.add(f"history: exit {command}: {c.cli(*command.split(), check=False).returncode}")
    return names


def observe_security(c: FixtureCluster, provider: Provider) -> set[str]:
    """The interface of encrypted directories, sign-in, buckets at startup and further restores."""
    c.rules, log, token = c.root / "oidc.toml", c.root / "access.log", c.root / "id.jwt"
    c.rules.write_text(provider.section())
    token.write_text(provider.token())
    c.options += ["--oidc-file", str(c.rules), "--access-log", str(log), "--create-bucket", "photos", "-o", "cache_rw,nocache_rw"]
    c.start()
    c.cli("bucket", "set", "home", "--keep-versions", "7d")

    key = json.loads(c.cli("key", "create", "staff", "--json").stdout)["access_key"]
    load(c, provider.section() + role("staff", key=key, max_session="8h"))
    s3 = client(c, temporary_key(c, provider.token()))
    version = s3.put_object(Bucket="home", Key="file", Body=bytes(1 << 20))["VersionId"]
    s3.delete_object(Bucket="home", Key="file")
    wait_for("the scrub to know of shards", lambda: c.status()["scrub"]["unverified_age_s"] is not None)

    names = observe_process("security", run, c.data, "status", "versions restore home:/file --last", "versions list home:/", "quota list")
    for command in ("bucket info photos", "versions restore home:/file --all", "versions restore home:/file --version-id {version}"):
        names.add(f"security: exit {command}: {c.cli(*command.format(version=version).split(), check=False).returncode}")
    c.stop()

    for line in log.read_text().splitlines():
        names.update(json_fields("access log $", json.loads(line)))
    for command in ("oidc check oidc.toml --token-file id.jwt", "oidc check id.jwt", "disk unlock disk0/holdfast --disk-key-file disk.key",
                    "disk encrypt disk0/new --disk-key-file disk.key", "disk encrypt disk0 --disk-key-file disk.key"):
        names.add(f"security: exit {command}: {run(HOLDFAST, *command.split(), cwd=c.root, check=False).returncode}")
    return names


def observe_owners(c: ThreeNodes) -> set[str]:
    """The interface of quotas of users and groups, rotation of the keys, and parity. One node is enough."""
    node, mount = c.nodes[0].init(), c.mount
    Path(node.token("--client")).rename(c.token)
    c.nodes = mount.seeds = [node]
    mount.options += ["-o", "parity=client,parity=nodes,parity=auto"]
    mount.start()
    c.dataset.write(c, "file", 3000)

    names = set[str]()
    for command in ("quota set home --user 0 --bytes 1G --files 100", "quota set home --group 0 --bytes 1G --files 100",
                    "quota set home --default-user --bytes 1G", "quota remove home --default-user", "quota set missing --user 1 --files 1",
                    "cluster id", "cluster rotate"):
        names.add(f"owners: exit {command}: {node.cli(*command.split(), check=False).returncode}")
    names |= observe_process("owners", run, node.data, "quota list home --owners")
    names.update(json_fields("owners: cluster export $", json.loads(node.cli("cluster", "export").stdout)))
    names.update(json_fields("quota show $", json.loads(mount.run(HOLDFAST, "quota", "show", mount.mnt, "--json").stdout)))

    keys = c.root / "cluster.keys"
    keys.touch(0o600)
    keys.write_text(node.cli("cluster", "rotate").stdout)
    rotate(c, keys)
    names |= observe_process("rotated", run, node.data, "status", "key set --root --new-secret")
    mount.stop()
    return names


def observe_part(part: str, root: Path) -> set[str]:
    if part == "owners":
        with three_nodes(root) as nodes:
            return observe_owners(nodes)
    if part == "security":
        with Provider() as provider, attached(root, FSCRYPT) as c:
            return observe_security(c, provider)
    if part == "history":
        with Receiver() as receiver, attached(root, "backup") as c:
            return observe_history(c, receiver)
    if part == "replication":
        with Site(root) as site:
            return observe_replication(site)
    if part == "administration":
        with three_nodes(root) as nodes:
            return observe_administration(nodes)
    if part == "protection":
        with attached(root, "protected") as c:
            return observe_protection(c)
    if part == "single":
        with attached(root, "mirrored") as c:
            return observe(c)
    if part == "nodes":
        with three_nodes(root) as nodes:
            return observe_nodes(nodes)
    with external(root) as c:
        return observe_external(c)
