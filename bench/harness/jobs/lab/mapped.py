"""mapped.py FILE: prints a checksum of the file's records. It reads them as a data loader reads LMDB: mapped, and without read-ahead."""

import mmap
import random
import sys
import zlib

RECORD_BYTES = 100_000


def main() -> None:
    with open(sys.argv[1], "rb") as file, mmap.mmap(file.fileno(), 0, prot=mmap.PROT_READ) as records:
        records.madvise(mmap.MADV_RANDOM)
        starts = list(range(0, len(records), RECORD_BYTES))
        random.Random(1).shuffle(starts)

        checksum = 0
        for start in starts:
            checksum = zlib.crc32(records[start : start + RECORD_BYTES], checksum)

    print(checksum)


if __name__ == "__main__":
    main()
