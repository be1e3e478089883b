"""The files with which a new machine differs from the shared Debian root."""
import os
import uuid

# There is no udev. This unit takes the place of a device unit: it waits for a slow disk, and fails for a missing one.
DISK_UNIT = """\
[Unit]
DefaultDependencies=no
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'while [ "$$(readlink /run/disks/%i)" = slow ]; do sleep 0.5; done; test -b /run/disks/%i'
"""
# A test shows this file when it fails, also for a machine that is off.
JOURNAL = "var/log/journal.txt"
JOURNAL_UNIT = f"""\
[Unit]
DefaultDependencies=no
After=systemd-journald.service
[Service]
ExecStart=/bin/journalctl --follow --boot --lines=all --output=short-precise
StandardOutput=append:/{JOURNAL}
"""
MASKED = """getty.target systemd-logind.service systemd-sysctl.service systemd-binfmt.service systemd-modules-load.service
            apt-daily.timer apt-daily-upgrade.timer dpkg-db-backup.timer e2scrub_all.timer e2scrub_reap.service fstrim.timer""".split()


def prepare(upper, name, addresses, ssh_key):
    """Root can log in to every machine of the site with `ssh_key`."""
    files = {
        "etc/hostname": f"{name}\n",
        "etc/machine-id": f"{uuid.uuid4().hex}\n",
        "etc/hosts": "127.0.0.1 localhost\n" + "".join(f"{address} {host}\n" for host, address in addresses.items()),
        "etc/resolv.conf": "",
        "etc/fstab": "",
        "etc/dpkg/dpkg.cfg.d/unsafe-io": "force-unsafe-io\n",
        "etc/apt/apt.conf.d/plain": "Dpkg::Use-Pty false;\n",
        "etc/systemd/system/disk@.service": DISK_UNIT,
        "etc/systemd/system/copy-journal.service": JOURNAL_UNIT,
        JOURNAL: "",
        "root/.ssh/config": "StrictHostKeyChecking no\nLogLevel error\nKexAlgorithms curve25519-sha256\n",
        "root/.ssh/id_ed25519": ssh_key.read_text(),
        "root/.ssh/authorized_keys": ssh_key.with_suffix(".pub").read_text(),
    }
    links = {f"etc/systemd/system/{unit}": "/dev/null" for unit in MASKED}
    links["etc/systemd/system/sysinit.target.wants/copy-journal.service"] = "../copy-journal.service"

    for path in [*files, *links]:
        (upper / path).parent.mkdir(parents=True, exist_ok=True)
    for path, text in files.items():
        (upper / path).write_text(text)
    for path, target in links.items():
        os.symlink(target, upper / path)

    (upper / "root").chmod(0o700)
    (upper / "root/.ssh/id_ed25519").chmod(0o600)
