"""Makes tests/fixtures/level7. Run it as root with HOLDFAST set to the binary of release 0.6.0; see tests/fixtures/README.md."""
import json
import sys
import time
from typing import Any

from cluster import run
from support.releases import interface
from support.releases.backend_fixtures import NAMES_7, ThreeNodes
from support.releases.fixtures import FIXTURES_7, FSCRYPT, RELEASE_7, SHAPES_7, write_key
from support.releases.make_fixtures_5 import TEN_YEARS_S, finish, populate_level_5, start, ten_years_ahead
from support.releases.make_fixtures_6 import populate_level_6
from support.releases.making import make_archive, save_definitions, save_interface, settle
from support.releases.undeleted import NOTIFIED, USER, UndeletedDataset
from support.servers.identity_providers import Provider, role

ISSUER = "https://id.invalid"


def sign_in(c: Any) -> list[str]:
    """Saves sign-in rules beside the stopped cluster, and returns a session under them. The keys are in a file, so nothing is fetched."""
    with Provider() as provider:
        provider.issuer = ISSUER
        (c.root / "jwks.json").write_text(json.dumps({"keys": [key.jwk() for key in provider.keys]}))
        (c.root / "oidc.toml").write_text(provider.section() + 'jwks-file = "jwks.json"\n' + role("staff", key=c.dataset.role_key))
        token = provider.token(sub=USER, exp=int(time.time()) + TEN_YEARS_S + 3600)

    with ten_years_ahead(c, "--oidc-file", str(c.root / "oidc.toml")) as sts:
        return sts("assume-role-with-web-identity", "staff", "--web-identity-token", token)


def fill_encrypted_disks(c: Any) -> None:
    """Ciphertext does not compress, so this cluster has few files. Its key is changed once."""
    c.dataset.populate_sparingly(c)
    settle(c, FSCRYPT)
    c.stop()

    (c.root / "disk.key").rename(c.root / "former.key")
    write_key(c.root / "disk.key")
    c.options += ["--disk-old-key-file", str(c.root / "former.key")]
    c.start()
    c.dataset.queue_changes(c)
    c.dataset.verify(c)
    c.kill()

    # Zeros and freed blocks would be ciphertext in the images.
    for directory in c.dirs:
        run("find", directory, "-type", "f", "-size", "+4k", "-exec", "fallocate", "--dig-holes", "{}", ";")
        run("sync", "-f", directory)
        run("fstrim", f"{directory}/..")


def populate_level_7(c: Any) -> None:
    c.dataset.populate_level_7(c)
    if isinstance(c, ThreeNodes):
        # This event waits too.
        c.s3().put_object(Bucket=NOTIFIED, Key="waiting.jpg", Metadata={"note": "fixture"})
    else:
        c.dataset.promote_replica(c)


def fill(c: Any, name: str) -> None:
    start(c)
    assert c.status()["newest_format_level"] == 7, "HOLDFAST must name the binary of release 0.6.0"
    if name == FSCRYPT:
        fill_encrypted_disks(c)
        return

    c.dataset = UndeletedDataset()
    populate_level_5(c, name)
    populate_level_6(c)
    populate_level_7(c)

    finish(c, name, replica_flags=("--with-keys",))
    if name in SHAPES_7:
        c.dataset.session = sign_in(c)


def main(names: list[str]) -> None:
    FIXTURES_7.mkdir(exist_ok=True)
    for name in names or [*NAMES_7, *interface.PARTS_7, "definitions"]:
        if name == "definitions":
            save_definitions(FIXTURES_7, RELEASE_7)
        elif name in interface.PARTS_7:
            save_interface(FIXTURES_7, name)
        else:
            make_archive(FIXTURES_7, name, fill, mib=8192)


if __name__ == "__main__":
    main(sys.argv[1:])
