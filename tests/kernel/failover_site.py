"""The machines of docs/use/nfs-failover.md, on the private bridge of a `Lab`.

The hosts `a` and `b` and the client `x` are emulated. A second client `y` is a network namespace on `x`.
The node and one more mount, `other`, are processes of this machine.
"""
import json
import shutil
import time
from pathlib import Path

import systemd_machine
from cluster import wait_for
from failover_programs import PORT
from machine import HERE, emulator, output
from support.multihost import CLUSTER_PORT, Lab
from support.transcripts import blocks
from systemd_machine import BOOT_ARGUMENTS, DEVICES, Shell

PAGE, SINGLE_HOST_PAGE = "use/nfs-failover.md", "use/smb-and-nfs.md"
NODE, FLOATING = "10.0.0.2", "10.0.0.100"
PATIENCE = 400
NETWORK_UNIT = """[Unit]
Before=network.target network-online.target agent.service

[Service]
Type=oneshot
RemainAfterExit=yes
ExecStart=sh -ec 'modprobe -a fuse virtio_pci virtio_net; ip address add {ip}/24 dev eth0; ip link set eth0 up'
"""
# The test boots often. At random addresses, QEMU would translate the libraries again for each process.
QUICK_BOOT = "norandmaps init_on_alloc=0 systemd.unit=multi-user.target"
# What a boot runs, but the recipe does not use.
TRIM = """
rm etc/init.d/*
cd lib/systemd/system
rm ../system-generators/systemd-* timers.target.wants/* sockets.target.wants/systemd-initctl.socket multi-user.target.wants/systemd-*
find sysinit.target.wants -type l ! -name 'systemd-journald*' ! -name 'systemd-sysctl*' -delete
cd -
for unit in rpc-statd.service rpc-statd-notify.service auth-rpcgss-module.service; do
  ln -s /dev/null etc/systemd/system/$unit
done
"""
SECOND_CLIENT = """
mkdir /y
ip netns add y
ip link add link eth0 name eth1 netns y type macvlan
ip -n y address add 10.0.0.12/24 dev eth1
ip -n y link set eth1 up
"""


class Guest:
    def __init__(self, lab: Lab, root: Path, name: str, number: int) -> None:
        self.lab, self.name, self.number = lab, name, number
        self.ip, self.tap, self.directory = f"10.0.0.{number}", f"tap-{name}", Path(lab.work, name)
        self.directory.mkdir()

        (root / "etc/systemd/system/address.service").write_text(NETWORK_UNIT.format(ip=self.ip))
        systemd_machine.write_disk(root, self.directory, name, self.ip)
        lab.switch.ip(f"tuntap add {self.tap} mode tap", f"link set {self.tap} master br0 up")

    def __repr__(self) -> str:
        return f"<Guest {self.name}>"

    def boot(self) -> None:
        card = f"virtio-net-pci,netdev=net,romfile=,mac=02:00:00:00:01:{self.number:02x}"
        command = [
            *emulator(Path(self.lab.work, "kernel"), f"{BOOT_ARGUMENTS} {QUICK_BOOT}", has_real_time=True), *DEVICES,
            "-netdev", f"tap,id=net,ifname={self.tap},script=no,downscript=no", "-device", card,
        ]
        (self.directory / "agent").unlink(missing_ok=True)
        self.process = self.lab.spawn([*self.lab.switch.prefix, "env", "-C", self.directory, *command], self.directory / "emulator.log")
        wait_for("QEMU", (self.directory / "agent").exists)
        self.shell = Shell(self.directory)
        self.shell.receive()

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()

    def isolate(self) -> None:
        self.lab.switch.ip(f"link set {self.tap} nomaster")

    def rejoin(self) -> None:
        self.lab.switch.ip(f"link set {self.tap} master br0")

    def has_address(self) -> bool:
        return bool(self.shell.execute(f"ip -oneline address show to {FLOATING}")[1])

    def invocation(self, unit: str) -> str:
        return self.shell(f"systemctl show --value --property InvocationID {unit}").strip()

    def wait_until(self, condition: str) -> None:
        """Each look costs much CPU time."""
        self.shell(f"until {condition}; do sleep 2; done")

    def wait_until_standby(self) -> None:
        self.wait_until("[ -d /run/nfs-failover -a ! -e /run/nfs-failover/active ]")


class Program:
    """A process on the client. Its methods are the calls of failover_programs.py."""

    def __init__(self, site: Site) -> None:
        self.connection = site.other.namespace.connect(site.x.ip, PORT, PATIENCE)
        self.port = self.connection.makefile("rw")

    def __getattr__(self, name: str):
        def call(*arguments):
            print(json.dumps([name, *arguments]), file=self.port, flush=True)
            error, result = json.loads(self.port.readline())
            if error:
                raise OSError(error, f"{name}{arguments}: {result}")
            return result

        return call

    def end(self) -> None:
        self.port.close()
        self.connection.close()


class Site:
    def __init__(self, lab: Lab) -> None:
        self.lab = lab
        root = systemd_machine.build_root(Path(lab.work))
        output("sh", "-ec", TRIM, cwd=root)
        shutil.copy(HERE / "failover_programs.py", root / "root")
        (root / "etc/systemd/system/multi-user.target.wants/address.service").symlink_to("../address.service")
        self.a, self.b, self.x = Guest(lab, root, "a", 1), Guest(lab, root, "b", 3), Guest(lab, root, "x", 11)
        shutil.rmtree(root)

    def start(self) -> None:
        for guest in (self.a, self.b, self.x):
            guest.boot()
        self.start_cluster()

        self.active, self.standby = self.a, self.b
        self.set_up_host(self.a, 1)
        self.a.wait_until(f"ip address | grep -qF {FLOATING}")
        # The first server, from the page for a single host, has logged such a line too.
        self.a.shell("dmesg | grep -i 'NFSD: .*tracking' | tail -n 1 | grep 'Using nfsdcld'")
        self.set_up_host(self.b, 2)
        self.b.wait_until_standby()
        self.set_up_clients()

    def start_cluster(self) -> None:
        self.node = self.lab.node("n", osds=1, s3=False)
        self.node.address = f"{NODE}:{CLUSTER_PORT}"
        self.node.namespace.ip(f"address add {NODE}/24 dev eth0")
        self.node.init()
        self.node.cli("bucket", "create", "shared")

        self.other = self.lab.mount("other", start=False)
        self.other.namespace.ip("address add 10.0.0.4/24 dev eth0")
        self.other.start()

    def set_up_host(self, host: Guest, number: int) -> None:
        token = self.node.cli("token", "create", host.name, "--client", "--bucket", "shared").stdout
        host.shell("mkdir -p /etc/holdfast/mounts; install -m 600 /dev/null /etc/holdfast/mounts/client.token")
        host.shell.append("/etc/holdfast/mounts/client.token", token)
        # Their packages leave them enabled.
        host.shell("systemctl enable --no-reload nfs-server keepalived")

        for heading in ("Mount the bucket", "Prepare a directory", "The kernel's NFS server"):
            host.shell(blocks(SINGLE_HOST_PAGE, heading, "sh"))
        host.shell(f"id={number}\n" + blocks(PAGE, "Set up both hosts", "sh"))
        host.shell("sync")

    def set_up_clients(self) -> None:
        """`y` sends each write at once, and commits it only at `fsync`."""
        mount = blocks(PAGE, "Mount on a client", "sh").strip()
        self.x.shell("python3 failover_programs.py > programs.log 2>&1 &")
        self.x.shell(mount)
        self.x.shell(SECOND_CLIENT)
        self.x.shell(f"nsenter --net=/run/netns/y unshare --uts sh -ec 'hostname y; {mount.replace('/mnt', '/y')} -o write=wait'")
        self.x.wait_until(f"ss --listening --tcp --numeric | grep -q :{PORT}")

    def sessions(self) -> set[str]:
        return {client["session"] for client in json.loads(self.node.cli("client", "list", "--json").stdout) if client["state"] == "active"}

    def swap_roles(self) -> None:
        self.active, self.standby = self.standby, self.active

    def kill_active(self) -> float:
        """Returns the time of the kill."""
        self.active.kill()
        self.swap_roles()
        return time.monotonic()

    def boot_standby(self) -> None:
        self.standby.boot()
        self.standby.wait_until_standby()

    def print_logs(self) -> None:
        for guest in (self.a, self.b, self.x):
            if guest.process.poll() is None:
                print(f"==== {guest}\n{guest.shell.execute('journalctl --boot --lines 80; cat programs.log')[1]}")
