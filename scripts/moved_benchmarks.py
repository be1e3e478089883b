"""Importing this replaces a released benchmark script with the job that succeeded it."""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path

REPO = Path(__file__).resolve().parents[1]
# The scripts whose first argument is the binary.
WITH_BINARY = {
    "checkpoint-latency": "checkpoints",
    "cost-per-operation": "",
    "million-files": "files",
    "repair-rate": "rebuild --hosts=1 --mib=2048 --size-kib=4096 --load=idle",
    "write-amplification": "overwrite --codes=1+0,4+2 --device-mib=768 --file-mib=256 --block-kib=4,64,1024 --passes=1",
}
JOBS = WITH_BINARY | {"cluster-bench": "hosts", "replica-bench": "replica", "store-bench": "store", "write-path": ""}

script = Path(sys.argv[0]).stem
directory_flag = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
directory_flag.add_argument("--dir", nargs=1, default=[])
given, arguments = directory_flag.parse_known_args()
if script in WITH_BINARY and arguments and not arguments[0].startswith("-"):
    os.environ["HOLDFAST"] = os.path.abspath(arguments.pop(0))
arguments[:0] = given.dir
if script == "checkpoint-latency" and arguments and not arguments[0].startswith("-"):
    os.makedirs(arguments[0], exist_ok=True)
    arguments[1:] = [f"--{flag}={value}" for flag, value in zip(["seconds", "creators"], arguments[1:], strict=False)]
if script == "cost-per-operation" or (script == "write-path" and "volume" in arguments):
    binary = os.environ.get("HOLDFAST", str(REPO / "target/release/holdfast"))
    parser = argparse.ArgumentParser(description="Runs `holdfast bench`.")
    parser.add_argument("directory", nargs="?", default="/var/tmp")
    if script == "write-path":
        parser.add_argument("--mib", default=2048)
        parser.add_argument("--seconds", default=30)
        args = parser.parse_args([word for word in arguments if word != "volume"])
        flags = ["--volume=iops=1014,bps=254M", f"--size={args.mib}M", f"--runtime={args.seconds}s", "--rounds=1"]
        jobs = ["--job=first-write", "--job=randwrite-qd1", "--job=randwrite-qd32"]
        os.execv(binary, [binary, "bench", "ceiling", args.directory, *flags, *jobs])
    parser.add_argument("--codes", default="1+0,4+2")
    parser.add_argument("--operations", help="has no effect: `holdfast bench` runs each job for a fixed time")
    parser.add_argument("--json", type=Path, help="write a list with the results of each code to this file")
    args = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as out:
        compare = [binary, "bench", "compare", binary, binary, "--counters-only", f"--dir={args.directory}"]
        status = max(subprocess.call([*compare, f"--code={code}", f"--out={out}/{code}"]) for code in args.codes.split(","))
        if args.json:
            args.json.write_text(json.dumps([json.loads(path.read_text()) for path in sorted(Path(out).glob("*/results.json"))]))
    sys.exit(status)
python = str(venv) if (venv := REPO / ".venv/bin/python").exists() else sys.executable
os.execv(python, [python, str(REPO / "bench/harness/jobs"), *JOBS[script].split(), *arguments])
