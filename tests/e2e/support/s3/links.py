"""Links to folders, as `holdfast key share` prints them."""
import json
from typing import NamedTuple

from support.s3.access import key_command


class Link(NamedTuple):
    url: str
    key: tuple


def share(cluster, path, *flags, expires="7d", url="https://console.example.com"):
    printed = key_command(cluster, "share", path, "--expires", expires, "--url", url, *flags).stdout.strip()
    return Link(printed, tuple(printed.partition("#")[2].split(":")))


def listed(cluster, link):
    """The link's entry in `key list`, or None."""
    keys = json.loads(key_command(cluster, "list", "--json").stdout)
    return next((key for key in keys if key["access_key"] == link.key[0]), None)
