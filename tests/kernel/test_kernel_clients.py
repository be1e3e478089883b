"""Follows docs/use/smb-and-nfs.md on an emulated machine, and uses each export through the kernel's NFS and SMB clients.

The machine is the host `a`. The node `n` and the clients `x`, `y` and `z` have network namespaces on it.
"""
import json
import os
import tempfile
from pathlib import Path

import pytest

import systemd_machine
from support.transcripts import blocks
from systemd_machine import Shell

pytestmark = [pytest.mark.full, pytest.mark.root, pytest.mark.timeout(3000)]

PAGE = "use/smb-and-nfs.md"
# The unit of each server, and its section of the page.
SERVERS = {"nfs-server": "The kernel's NFS server", "nfs-ganesha": "NFS-Ganesha", "smbd": "Samba"}
PASSWORD = "only-for-this-test"
NETWORK = """
ip link add hub type bridge
ip address add 10.0.0.1/24 dev hub
ip link set hub up
for host in n:2 x:11 y:12 z:13; do
  name=${host%:*}
  ip netns add $name
  ip link add to-$name type veth peer eth0 netns $name
  ip link set to-$name master hub up
  ip -n $name address add 10.0.0.${host#*:}/24 dev eth0
  ip -n $name link set eth0 up
  ip -n $name link set lo up
done
"""
CLUSTER = """
mkdir -p /etc/holdfast/mounts /other /x /y /z
on_node() { nsenter --net=/run/netns/n holdfast "$@"; }
on_node up data --osds 1 --init --listen 10.0.0.2:7400 --memory 256M > node.log 2>&1 &
until grep -qx ready node.log; do kill -0 $!; sleep 0.5; done
on_node bucket create shared --data data
on_node token create a --client --bucket shared --data data > /etc/holdfast/mounts/client.token
on_node mount 10.0.0.2/shared /other --token-file /etc/holdfast/mounts/client.token --memory 128M --background
"""
AUTOMOUNT = """
systemctl stop holdfast-mount@files
trap 'ip link set to-n up; systemctl start holdfast-mount@files' EXIT
ip link set to-n down
systemctl daemon-reload
systemctl start srv-shared.automount

sh -c 'echo stored > /srv/shared/automounted' &
until journalctl --unit srv-shared.mount | grep 'trying again in'; do kill -0 $!; sleep 3; done
ip link set to-n up
wait $!
grep stored /other/automounted

systemctl stop srv-shared.automount srv-shared.mount
[ -z "$(ls -A /srv/shared)" ]
"""
TYPE_PASSWORD = f'smbpasswd() {{ printf "%s\\n" {PASSWORD} {PASSWORD} | command smbpasswd -s "$@"; }}\n'


def set_up_the_host(a):
    a(NETWORK)
    a(CLUSTER)
    a(blocks(PAGE, "Mount the bucket", "sh"))
    a(blocks(PAGE, "Prepare a directory", "sh"))
    a.append("/etc/samba/smb.conf", blocks(PAGE, "Samba", "ini"))
    a("rm /etc/ganesha/ganesha.conf")
    a.append("/etc/ganesha/ganesha.conf", blocks(PAGE, "NFS-Ganesha", "ini"))


def mount_clients(a, server):
    [command] = [line.split("#")[0] for line in blocks(PAGE, "Mount on a Linux client", "sh").splitlines() if line.endswith(f"# {server}")]
    # An NFS client then sends each write at once, and commits it only at `fsync`.
    options = "" if server == "smbd" else "-o write=wait"
    for client in "xyz":
        mount = f"hostname {client}; PASSWD={PASSWORD} {command.replace('/mnt', f'/{client}')} {options}"
        a(f"nsenter --net=/run/netns/{client} unshare --uts sh -ec '{mount}'")


def start_server(a, server):
    a(f"server={server}\n" + blocks(PAGE, "Bind the server to the mount", "sh"))
    a(TYPE_PASSWORD + blocks(PAGE, SERVERS[server], "sh"))
    mount_clients(a, server)


def remove_server(a, server):
    """Debian's nfsdcld loops while the kernel's server is stopped."""
    a(f"""umount /x /y /z; systemctl stop {server} nfsdcld; cd /etc/systemd/system
          rm -r {server}.service.d holdfast-mount@files.service.wants; systemctl daemon-reload""")


@pytest.fixture(scope="module")
def a():
    systemd_machine.skip_unless_installed()
    with tempfile.TemporaryDirectory(prefix="holdfast-exports.", dir=os.environ.get("HOLDFAST_TEST_DIR", "/var/tmp")) as work:
        systemd_machine.build_disk(Path(work))
        machine = systemd_machine.start(Path(work))
        try:
            shell = Shell(Path(work))
            shell.receive()
            set_up_the_host(shell)
            yield shell
        finally:
            machine.kill()
            machine.wait()


@pytest.fixture(scope="module", params=SERVERS)
def server(request, a):
    start_server(a, request.param)
    yield request.param
    remove_server(a, request.param)


def check(a, *arguments):
    """Returns the last line of the output."""
    status, text = a.execute(f"python3 export_checks.py {' '.join(arguments)}")
    print(text)
    if status:
        pytest.fail(text + a.execute("journalctl --lines 80; tail node.log")[1], pytrace=False)
    return text.rstrip().rpartition("\n")[2]


def test_an_automount_makes_its_first_user_wait_for_the_node(a):
    """The machines of the suite `systemd` share the host's kernel, which may lack autofs."""
    line = blocks("use/mount.md", "mount(8) and fstab", "fstab").splitlines()[1]
    line = line.replace("a:7400,b:7400,c:7400", "10.0.0.2").replace("client.token", "mounts/client.token,memory=128M,x-systemd.automount")
    a.append("/etc/fstab", f"{line}\n")
    a(AUTOMOUNT)


def test_clients_write_and_rename(a, server):
    check(a, "files")


def test_locks_exclude_other_clients_and_mounts(a, server):
    check(a, "locks")


@pytest.mark.parametrize("fault", ["crash", "eviction"])
def test_a_failed_mount_loses_nothing_that_clients_were_told_is_durable(a, server, fault):
    found = json.loads(check(a, "loss", fault, server))
    assert found["lost"] == []
    # Samba answers no write that is not durable.
    assert found["answered"] == (0 if server == "smbd" else 3)
    check(a, "clients_continue")


def test_a_crash_without_a_loss_restarts_the_server(a, server):
    check(a, "idle_crash", server)
    check(a, "clients_continue")
