"""The links and paths of the user holdfast never lead root's commands to root's files."""
import pytest

from support.machines import START, installed

pytestmark = pytest.mark.root

AS_SERVICE = "setpriv --reuid holdfast --regid holdfast --clear-groups"
DATA, UP = "/mnt/disk1/holdfast", "timeout 60 holdfast up --config /etc/holdfast/node.toml"


@pytest.fixture
def machines(lab):
    machines = installed(lab, "a")
    flags = "--listen 10.0.0.1 --s3 9000 --access-log /mnt/logs/s3.log"
    machines("a", f"mkdir /srv/roots; holdfast init {DATA} /mnt/disk2/holdfast {flags}; {START}")
    return machines


def test_commands_on_the_stopped_node_run_as_its_user(machines):
    machines("a", f"systemctl stop holdfast-node; {AS_SERVICE} ln -sf /srv/roots/log /mnt/logs/s3.log")
    assert "Permission denied" in machines.refusal("a", UP)
    assert "root does not follow" in machines.refusal("a", f"mkdir /srv/files; {UP} --mount /srv/files")

    # A cluster file of root, as release 0.6.0 leaves it, does not make the directory root's.
    machines("a", f"rm /mnt/logs/s3.log; chown root /mnt/disk?/holdfast/holdfast.json; {AS_SERVICE} ln -sf /srv/roots/lock {DATA}/lock")
    for command in ("holdfast cluster recover --yes", UP):
        assert "lock: Permission denied" in machines.refusal("a", command)
    assert machines("a", "ls /srv/roots; find /mnt/disk?/holdfast ! -user holdfast") == ""


def test_commands_on_the_running_node_give_it_only_what_root_has_named(machines):
    machines("a", f"echo kept > /srv/file; {AS_SERVICE} ln -s /srv/file /srv/roots /mnt/logs")
    for command in ("meta backup /mnt/logs/file", "disk add /mnt/logs/roots", "disk add /mnt/logs/roots/new"):
        assert "root does not follow" in machines.refusal("a", f"holdfast {command}")
    assert machines("a", "cat /srv/file; find /srv ! -user root") == "kept\n"

    # Only the node knows the path of an added disk.
    machines("a", "new_disk /mnt/disk3; holdfast disk add /mnt/disk3/holdfast")
    machines("a", f"systemctl stop holdfast-node; umount /mnt/disk3; new_disk /mnt/disk3; {START}")
    machines.refusal("a", "holdfast disk replace 2")
    assert machines("a", "ls /mnt/disk3") == ""
    machines("a", "holdfast disk replace 2 /mnt/disk3/holdfast")
