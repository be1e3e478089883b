"""multihost_writer.py DIRECTORY PAUSE: writes and fsyncs numbered files until SIGTERM, and prints one JSON line for each."""
import itertools
import json
import os
import random
import signal
import sys
import time

# Inline data, single blocks and stripes over all OSDs. Any two consecutive sizes include one that is too large to be inline.
SIZES = [300_000, 700, 150_001, 4096, 200_000, 20_000]


def content(prefix, number):
    return random.Random(f"{prefix}/{number}").randbytes(SIZES[number % len(SIZES)])


def main(directory, pause):
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
    # A killed mount leaves an ordinary directory at its path. Through this descriptor, writes fail instead.
    parent = os.open(directory, os.O_DIRECTORY)
    for number in itertools.count():
        error = None
        try:
            with open(os.open(str(number), os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o644, dir_fd=parent), "wb") as file:
                file.write(content(os.path.basename(directory), number))
                file.flush()
                os.fsync(file.fileno())
        except OSError as failure:
            error = str(failure)
        print(json.dumps({"number": number, "time": time.monotonic(), "error": error}), flush=True)
        if signal.sigtimedwait([signal.SIGTERM], pause):
            return


if __name__ == "__main__":
    main(sys.argv[1], float(sys.argv[2]))
