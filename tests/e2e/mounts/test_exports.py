"""Follows docs/use/smb-and-nfs.md. The server and its client have network namespaces, and share private copies of system directories."""
import os
import re
import sys
from pathlib import Path

import pytest

from cluster import Cluster, wait_for
from support.loopback import cli
from support.manual import CONTENT
from support.transcripts import blocks, replay

pytestmark = [pytest.mark.full, pytest.mark.root]

PAGE = "use/smb-and-nfs.md"
# scripts/deps.sh unpacks the packages here.
TREES = Path(os.environ.get("HOLDFAST_EXPORT_TREES", sys.prefix))
PASSWORD = "only-for-this-test"
SETUP = """
set -e
# Copies of other tests' mounts would keep those filesystems alive.
findmnt -rno TARGET,FSTYPE | grep -E 'holdfast-test[.]|[.]holdfast$' | grep -vF "$WORK/" | cut -d' ' -f1 | tac | xargs -r umount -lc || true
for name in usr etc var/lib var/log var/cache; do
  mkdir -p "$WORK/upper/$name" "$WORK/scratch/$name" "$WORK/empty/$name"
  layer=$PACKAGES/$name && [ -d "$layer" ] || layer=$WORK/empty/$name
  mount -t overlay overlay -o "lowerdir=$layer:/$name,upperdir=$WORK/upper/$name,workdir=$WORK/scratch/$name" "/$name"
done
mount -t tmpfs tmpfs /run
mkdir -p /run/samba /run/ganesha /var/lib/nfs/ganesha /var/log/ganesha
mount -t tmpfs tmpfs /srv
mkdir /srv/files
mount --bind "$WORK/mnt" /srv/files
cp /usr/share/samba/smb.conf /etc/samba/smb.conf
echo ready
exec sleep infinity
"""
# Stand-ins for systemd and for typing a password.
PRELUDE = """
systemctl() { case $2 in smbd) smbd ;; nfs-ganesha) ganesha.nfsd -L /var/log/ganesha/ganesha.log ;; esac </dev/null >/dev/null 2>&1; }
smbpasswd() { printf '%s\\n' "$PASSWD" "$PASSWD" | command smbpasswd -s "$@"; }
"""


class Machines:
    """The host `a` and the client `x`. Their processes end with the lab."""

    def __init__(self, lab, packages):
        self.lab, self.hosts = lab, {name: lab.host(name) for name in "ax"}
        self.env = os.environ | {"WORK": lab.work, "PACKAGES": str(packages.resolve()), "PASSWD": PASSWORD}
        self.env["PATH"] = "/usr/sbin:/usr/bin:/sbin:/bin"
        log = Path(lab.work, "setup.log")
        holder = lab.spawn(["unshare", "--mount", "--pid", "--kill-child", "--mount-proc", "bash", "-c", SETUP], log, self.env)
        wait_for("the namespaces", lambda: "ready" in log.read_text() or holder.poll() is not None)
        assert holder.poll() is None, log.read_text()
        self.enter = ["nsenter", f"--mount=/proc/{holder.pid}/ns/mnt", f"--pid=/proc/{holder.pid}/ns/pid_for_children"]

    def __call__(self, host, script, **options):
        host = self.hosts[host]
        script = f"exec 2>&1\ncd {host.dir}\n{PRELUDE}{self.localize(script)}"
        return host.run(*self.enter, "bash", "-ec", script, env=self.env, **options).stdout

    def localize(self, text):
        return text.replace("10.0.0.", "192.0.2.")

    def start(self, heading, port, redirection, config):
        self("a", f"cat {redirection}", input=self.localize(config))
        self("a", blocks(PAGE, heading, "sh"))
        wait_for(f"port {port}", lambda: f":{port} " in self.hosts["a"].run("ss", "-ltn").stdout)


@pytest.fixture
def exported(lab, request):
    packages = TREES / getattr(request, "param", "exports")
    if not packages.is_dir():
        pytest.skip("needs Samba and Ganesha from `scripts/deps.sh .venv full`")
    cluster = Cluster(lab.work, osds=3, options=["-o", re.search('options = "(.*)"', blocks(PAGE, "Mount the bucket", "sh"))[1]])
    try:
        cluster.start()
        machines = Machines(lab, packages)
        machines("a", blocks(PAGE, "Prepare a directory", "sh"))
        yield cluster, machines
    finally:
        for process in lab.processes:
            process.kill()
        cluster.destroy()


def check_both_directions(cluster, machines, upload, download, upload_bytes):
    """An upload arrives whole, and the client sees each change over S3 or on the mount at once."""
    s3, local = cluster.s3(), Path(machines.hosts["x"].dir, "local")
    sent = os.urandom(upload_bytes)
    local.write_bytes(sent)
    machines("x", upload.format("sent"))
    assert s3.get_object(Bucket="home", Key="team/sent")["Body"].read() == sent
    assert os.stat(cluster.path("team/sent")).st_uid == 2000
    for body in (b"first", CONTENT, b"short again"):
        s3.put_object(Bucket="home", Key="team/object", Body=body)
        local.unlink()
        machines("x", download.format("object"))
        assert local.read_bytes() == body
    with open(cluster.path("team/object"), "ab") as file:
        file.write(b", and longer")
    local.unlink()
    machines("x", download.format("object"))
    assert local.read_bytes() == b"short again, and longer"


SAMBAS = pytest.mark.parametrize("exported", ["exports", "samba-backport"], indirect=True)


@SAMBAS
def test_samba(exported):
    cluster, machines = exported
    config = blocks(PAGE, "Samba", "ini") + blocks(PAGE, "Snapshots as previous versions", "ini")
    machines.start("Samba", 445, ">> /etc/samba/smb.conf", config)
    replay(PAGE, "Samba", machines)
    smbclient = "smbclient //10.0.0.1/team -U alice -c "
    check_both_directions(cluster, machines, smbclient + "'put local {}'", smbclient + "'get {} local'", 20 << 20)

    cli(cluster, "snapshot", "schedule", "home", "--every", "1h", "--keep", "24h")
    wait_for("the first snapshot", lambda: os.path.isdir(cluster.path(".snapshots")))
    Path(cluster.path("team/report.txt")).write_text("changed\n")
    [version] = [line for line in machines("x", smbclient + "'allinfo report.txt'").splitlines() if line.startswith("@GMT-")]
    assert machines("x", f"{smbclient}'get {version}/report.txt old' > /dev/null 2>&1; cat old") == "sent over SMB\n"


@SAMBAS
def test_a_copy_within_a_share_survives_a_crash_of_the_mount(exported):
    cluster, machines = exported
    machines.start("Samba", 445, ">> /etc/samba/smb.conf", blocks(PAGE, "Samba", "ini"))
    settings = machines("a", "testparm -sv")
    assert "Unknown parameter" in settings or "smb3 directory leases = No" in settings

    files = {str(size): os.urandom(size) for size in (3_145_729, 3000)}
    for name, data in files.items():
        Path(cluster.path("team", name)).write_bytes(data)
    copies = "; ".join(f"scopy {name} {name}.copy" for name in files)
    machines("x", f"smbclient //10.0.0.1/team -U alice -c '{copies}'")
    cluster.kill()
    cluster.start()
    assert {name: Path(cluster.path("team", f"{name}.copy")).read_bytes() for name in files} == files


def start_ganesha(machines, protocols="Protocols = 4;"):
    # A new server has no clients to wait for.
    config = blocks(PAGE, "NFS-Ganesha", "ini").replace("Protocols = 4;", protocols).replace("NFSv4 {", "NFSv4 { Graceless = true;")
    machines.start("NFS-Ganesha", 2049, "> /etc/ganesha/ganesha.conf", config)


def test_ganesha(exported):
    cluster, machines = exported
    start_ganesha(machines)
    replay(PAGE, "NFS-Ganesha", machines)
    url = "'nfs://10.0.0.1/team/{}?version=4&uid=2000&gid=2000'"
    # Over NFSv4, the nfs-cp of libnfs 4.0 cannot write 4 KiB or more, to an export of ext4 either.
    check_both_directions(cluster, machines, f"nfs-cp local {url}", f"nfs-cp {url} local", 3 << 10)
    assert "object" in machines("x", f"nfs-ls {url.format('')}")
    cluster.s3().delete_object(Bucket="home", Key="team/object")
    assert "object" not in machines("x", f"nfs-ls {url.format('')}")


def test_a_large_file_goes_through_ganesha_in_both_directions(exported):
    """The upload uses NFSv3, over which nfs-cp can write a large file."""
    cluster, machines = exported
    machines("a", "id _rpc || useradd --system _rpc\nPATH=$PATH:$PACKAGES/sbin rpcbind < /dev/null > /dev/null 2>&1")
    start_ganesha(machines, blocks(PAGE, "NFS-Ganesha", "conf"))
    url = "'nfs://10.0.0.1/team/{}?version=%d&uid=2000&gid=2000'"
    wait_for("the export", lambda: "listed" in machines("x", f"nfs-ls {url % 3} && echo listed".format(""), check=False))
    check_both_directions(cluster, machines, f"nfs-cp local {url % 3}", f"nfs-cp {url % 3} local", 50 << 20)
    body = os.urandom(50 << 20)
    cluster.s3().put_object(Bucket="home", Key="team/large", Body=body)
    for version in (3, 4):
        machines("x", f"nfs-cp {url % version} large.{version}".format("large"))
        assert Path(machines.hosts["x"].dir, f"large.{version}").read_bytes() == body
