"""Runs inside the emulated machine. Each line on the second serial port is a script in JSON, and is answered with its status and output."""
import json
import subprocess
import tempfile
import tty

SECONDS_MAX = 400


def execute(script: str) -> tuple[int, str]:
    # A pipe would stay open in the daemons that the script starts.
    with tempfile.TemporaryFile("w+", errors="replace") as log:
        process = subprocess.Popen(["bash", "-ec", script], cwd="/root", stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        try:
            status, note = process.wait(SECONDS_MAX), ""
        except subprocess.TimeoutExpired:
            process.kill()
            status, note = -1, "the script hangs\n"

        log.seek(0)
        return status, log.read() + note


if __name__ == "__main__":
    with open("/dev/ttyS1") as requests, open("/dev/ttyS1", "w") as replies:
        tty.setraw(requests)
        print(json.dumps([0, "ready"]), file=replies, flush=True)
        for line in requests:
            print(json.dumps(execute(json.loads(line))), file=replies, flush=True)
