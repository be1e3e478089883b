"""The local files that the steps copy to a mount."""

import os
import random
from pathlib import Path

from cluster import run

from .mapped import RECORD_BYTES

FILES_PER_DIRECTORY = 15
FILES_PER_SAMPLE = 5
MODIFIED = 1_700_000_000
# Without the machine's settings, and without work in the background.
GIT_ENVIRONMENT = {
    "GIT_CONFIG_GLOBAL": os.devnull,
    "GIT_CONFIG_NOSYSTEM": "1",
    "GIT_CONFIG_COUNT": "1",
    "GIT_CONFIG_KEY_0": "maintenance.auto",
    "GIT_CONFIG_VALUE_0": "false",
}
IDENTITY = ["-c", "user.name=bench", "-c", "user.email=bench@example.com"]


def description(files: int) -> str:
    return (
        f"The tree has {files:,} source files, {FILES_PER_DIRECTORY} in each directory. The flat directory has as many small files. "
        f"The data set has {sample_count(files):,} samples of {RECORD_BYTES // 1000} kB."
    )


def sample_count(files: int) -> int:
    return max(files // FILES_PER_SAMPLE, 1)


def create(source: Path, files: int) -> None:
    create_repository(source, files)
    create_samples(source, sample_count(files))

    for number in range(files):
        write(source / f"flat/{number}.json", b'{"run": %d}\n' % number)


def create_repository(source: Path, files: int) -> None:
    """`tree`, its archive, and a repository whose branch `other` changes a tenth of its files."""

    def git(*words: str) -> None:
        run("git", "-C", source, *IDENTITY, *words, env=os.environ | GIT_ENVIRONMENT)

    chance = random.Random(1)
    paths = [source / f"tree/m{number // 300}/d{number // FILES_PER_DIRECTORY}/f{number}.c" for number in range(files)]
    for path in paths:
        # The median file has about 2.7 kB, as in a typical source tree.
        write(path, b"import\n" + chance.randbytes(int(chance.lognormvariate(7.2, 1.2))).hex("\n", 32).encode())

    git("init", "-q", "--initial-branch=main")
    git("add", "tree")
    git("commit", "-qm", "main")

    git("checkout", "-qb", "other")
    for path in paths[::10]:
        path.write_bytes(path.read_bytes() + b"changed\n")
    git("commit", "-qam", "other")

    git("checkout", "-q", "main")
    git("repack", "-adq", "--window=0")

    # The archive keeps only whole seconds, and rsync must find no difference.
    for path in paths:
        os.utime(path, (MODIFIED, MODIFIED))
    run("tar", "--sort=name", "-C", source, "-cf", source / "tree.tar", "tree")


def create_samples(source: Path, count: int) -> None:
    """The same records as files and as one database, and the files' names in random order."""
    chance = random.Random(1)
    samples = {f"samples/class{number // 100}/{number}.jpg": chance.randbytes(RECORD_BYTES) for number in range(count)}

    for name, sample in samples.items():
        write(source / name, sample)
    write(source / "samples/database", b"".join(samples.values()))
    (source / "shuffled").write_text("\n".join(chance.sample(list(samples), count)))


def write(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
