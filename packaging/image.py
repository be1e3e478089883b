#!/usr/bin/env python3
"""Packages a holdfast binary that was built on this machine as an OCI image. It needs no daemon, no registry and no root.

The image holds the binary, this machine's copies of its libraries, BusyBox and the certificate authorities.
"""

import argparse
import gzip
import hashlib
import io
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import Any

import notices

REPO = Path(__file__).resolve().parents[1]
UID = 7400
ARCHITECTURES = {"x86_64": "amd64", "aarch64": "arm64"}
AUTHORITIES = Path("/etc/ssl/certs/ca-certificates.crt")
# Includes every program that the scripts of the Helm chart run. Only some builds of BusyBox find an applet without its link.
APPLETS = ["cat", "df", "ls", "mkdir", "mv", "rm", "sh", "sleep", "test", "timeout", "tr", "wget"]
LICENCES = ["libc6", "libgcc-s1", "busybox", "busybox-static", "ca-certificates"]
MEDIA = "application/vnd.oci.image"


def output(*command: str | Path) -> str:
    return subprocess.run(command, capture_output=True, text=True, check=True).stdout


def libraries(program: Path) -> list[Path]:
    """Empty for a static program."""
    # The image has no loader cache, so it needs the system's libraries and not those of a GCC in another directory.
    system = os.environ | {"LD_LIBRARY_PATH": f"/lib/{os.uname().machine}-linux-gnu"}
    listed = subprocess.run(["ldd", program], env=system, capture_output=True, text=True, check=False).stdout
    if "not found" in listed:
        sys.exit(f"{program} needs a library that this machine lacks:\n{listed}")
    return [Path(path) for path in re.findall(r"(/\S+) \(0x", listed)]


class Archive:
    """A tar file whose bytes depend only on its contents."""

    def __init__(self) -> None:
        self.members: dict[str, tuple[tarfile.TarInfo, bytes]] = {}

    def add(self, path: str | Path, data: bytes = b"", mode: int = 0o644, kind: bytes = tarfile.REGTYPE) -> tarfile.TarInfo:
        info = tarfile.TarInfo(str(path).lstrip("/"))
        info.type, info.mode, info.size = kind, mode, len(data)
        if (parent := os.path.dirname(info.name)) and parent not in self.members:
            self.add(parent, mode=0o755, kind=tarfile.DIRTYPE)
        self.members[info.name] = (info, data)
        return info

    def pack(self) -> bytes:
        packed = io.BytesIO()
        with tarfile.open(fileobj=packed, mode="w") as tar:
            for _, (info, data) in sorted(self.members.items()):
                tar.addfile(info, io.BytesIO(data))
        return packed.getvalue()


def root_filesystem(binary: Path, busybox: Path, documents: dict[str, bytes]) -> bytes:
    root = Archive()
    with tempfile.TemporaryDirectory() as work:
        # Symbols stay, so that backtraces name functions.
        output("strip", "--strip-debug", "-o", f"{work}/holdfast", binary)
        root.add("usr/bin/holdfast", Path(work, "holdfast").read_bytes(), 0o755)
    root.add("bin/busybox", busybox.read_bytes(), 0o755)
    for applet in APPLETS:
        root.add(f"bin/{applet}", mode=0o777, kind=tarfile.SYMTYPE).linkname = "busybox"
    for library in libraries(binary) + libraries(busybox):
        root.add(library, library.read_bytes(), 0o755)
    root.add(AUTHORITIES, AUTHORITIES.read_bytes())
    root.add("etc/passwd", f"root:x:0:0::/:/bin/sh\nholdfast:x:{UID}:{UID}::/data:/bin/sh\n".encode())
    root.add("etc/group", f"root:x:0:\nholdfast:x:{UID}:\n".encode())
    root.add("etc/nsswitch.conf", b"hosts: files dns\n")
    for name, text in (documents | {"copyright": (REPO / "LICENSE").read_bytes()}).items():
        root.add(f"usr/share/doc/holdfast/{name}", text)
    for licence in filter(Path.exists, (Path("/usr/share/doc", package, "copyright") for package in LICENCES)):
        root.add(licence, licence.read_bytes())
    for name, mode in {"tmp": 0o1777, "mnt": 0o755, "run/mount": 0o755}.items():
        root.add(name, mode=mode, kind=tarfile.DIRTYPE)
    # A new named volume takes its owner from the image.
    for name in ("data", "tokens"):
        directory = root.add(name, mode=0o700, kind=tarfile.DIRTYPE)
        directory.uid = directory.gid = UID
    return root.pack()


def digest(data: bytes) -> str:
    return "sha256:" + hashlib.sha256(data).hexdigest()


def holdfast_process(version: str) -> dict[str, Any]:
    return {
        "User": f"{UID}:{UID}",
        "Entrypoint": ["holdfast"],
        "Cmd": ["up", "/data", "--s3", "0.0.0.0:9000", "--console", "0.0.0.0:9001", "--metrics", "0.0.0.0:9400"],
        "Env": ["PATH=/usr/bin:/bin", "HOLDFAST_DATA=/data"],
        "WorkingDir": "/",
        "ExposedPorts": {f"{port}/tcp": {} for port in (7400, 9000, 9001, 9400)},
        "Volumes": {"/data": {}},
        "Labels": {"org.opencontainers.image.title": "Holdfast", "org.opencontainers.image.version": version},
    }


def image(layer: bytes, process: dict[str, Any], name: str = "localhost/holdfast:latest", compression: int = 4) -> bytes:
    archive = Archive()

    def blob(kind: str, data: bytes) -> dict[str, Any]:
        archive.add(path_of(digest(data)), data)
        return {"mediaType": f"{MEDIA}.{kind}", "digest": digest(data), "size": len(data)}

    def path_of(name: str) -> str:
        return "blobs/" + name.replace(":", "/")

    def encode(document: object) -> bytes:
        return json.dumps(document).encode()

    target = {"architecture": ARCHITECTURES.get(platform.machine(), platform.machine()), "os": "linux"}
    config = blob("config.v1+json", encode(target | {"config": process, "rootfs": {"type": "layers", "diff_ids": [digest(layer)]}}))
    compressed = blob("layer.v1.tar+gzip", gzip.compress(layer, compresslevel=compression, mtime=0))
    manifest = {"schemaVersion": 2, "mediaType": f"{MEDIA}.manifest.v1+json", "config": config, "layers": [compressed]}
    annotations = {"io.containerd.image.name": name, "org.opencontainers.image.ref.name": name}
    entry = blob("manifest.v1+json", encode(manifest)) | {"platform": target, "annotations": annotations}
    archive.add("index.json", encode({"schemaVersion": 2, "mediaType": f"{MEDIA}.index.v1+json", "manifests": [entry]}))
    archive.add("oci-layout", encode({"imageLayoutVersion": "1.0.0"}))
    # `docker load` reads this file instead of the index.
    layers = [path_of(compressed["digest"])]
    archive.add("manifest.json", encode([{"Config": path_of(config["digest"]), "RepoTags": [name], "Layers": layers}]))
    return archive.pack()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("out", type=Path, help="the directory for holdfast-image.tar")
    args = parser.parse_args()
    if not args.binary.is_file():
        sys.exit(f"{args.binary} is not a file")
    binary, archive = args.binary.resolve(), args.out / "holdfast-image.tar"
    if subprocess.call([REPO / "packaging/refuse-test-build.sh", binary]) != 0:
        sys.exit(1)

    busybox = shutil.which("busybox")
    if not (busybox and shutil.which("strip") and AUTHORITIES.exists()):
        sys.exit("a package is missing: apt-get install busybox-static binutils ca-certificates")

    args.out.mkdir(parents=True, exist_ok=True)
    process = holdfast_process(output(binary, "--version").split()[1])
    archive.write_bytes(image(root_filesystem(binary, Path(busybox), notices.documents()), process))
    print(archive)


if __name__ == "__main__":
    main()
