"""Lists the names that programs depend on: commands, flags, mount options, JSON fields, metrics and exit codes."""
import json
import re
from collections.abc import Iterator

from cluster import HOLDFAST, run, wait_for
from compat import FixtureCluster

MOUNT_OPTIONS = (
    "ro,rw,dev,nodev,suid,nosuid,noexec,exec,noatime,atime,relatime,allow_other,default_permissions,defaults,_netdev,auto,noauto,user,"
    "nouser,users,owner,group,nofail,x-systemd.automount,binding=fuser,binding=dev,max_write=1M,read_ahead=1M,max_background=128,threads=4"
)
JSON_TYPES = {dict: "object", list: "array", str: "string", bool: "boolean", int: "number", float: "number"}


def command_line(*command: str) -> Iterator[str]:
    text, name = run(HOLDFAST, *command, "-h").stdout, " ".join(["holdfast", *command])
    yield f"command {name}"
    for short, long, value in re.findall(r"^  (?:(-\w), |    )(--[\w-]+)( <)?", text, re.M):
        yield from (f"flag {name} {flag}{' VALUE' if value else ''}" for flag in (short, long) if flag)
    for aliases in re.findall(r"\[alias(?:es)?:\s+([^]]*)]", text):
        yield from (f"flag {name} {alias}" for alias in aliases.split(", "))
    for child in re.findall(r"^  ([a-z][\w-]*)", text.partition("Commands:\n")[2].partition("\n\n")[0], re.M):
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
