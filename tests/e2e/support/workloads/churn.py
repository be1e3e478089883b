"""Random operations on a few names, for several clients that share a directory."""
import errno
import os
import random
import stat

# What a correct filesystem answers when another client has changed the names meanwhile.
RACES = {errno.ENOENT, errno.EEXIST, errno.ENOTEMPTY, errno.EISDIR, errno.ENOTDIR, errno.EINVAL, errno.ESTALE, errno.ELOOP, errno.EPERM}


def write(path, rng, flags):
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_NOFOLLOW | flags)
    try:
        os.write(fd, rng.randbytes(rng.choice([1, 3000, 200_000])))
        if rng.randrange(8) == 0:
            os.fsync(fd)
    finally:
        os.close(fd)


def link_tmpfile(path):
    fd = os.open(path.parent, os.O_TMPFILE | os.O_WRONLY)
    try:
        os.write(fd, b"unnamed")
        os.link(f"/proc/self/fd/{fd}", path, src_dir_fd=fd, follow_symlinks=True)
    finally:
        os.close(fd)


def operate(root, rng):
    path = root.joinpath(*rng.choices(["d0", "d1"], k=rng.randrange(3)), rng.choice(["d0", "d1", "a", "b", "c"]))
    sibling, elsewhere = path.with_name(rng.choice("abc")), root / rng.choice(["d0", "d1"]) / rng.choice("abc")
    if path.name.startswith("d"):
        other = path.with_name(rng.choice(["d0", "d1"]))
        operations = [path.mkdir, path.mkdir, path.rmdir, lambda: os.listdir(path), lambda: path.rename(other), lambda: path.chmod(0o2775)]
    else:
        operations = [
            lambda: write(path, rng, os.O_TRUNC), lambda: write(path, rng, os.O_APPEND), lambda: write(path, rng, os.O_EXCL),
            path.unlink, path.unlink, path.read_bytes, path.lstat, lambda: link_tmpfile(path), lambda: path.symlink_to("nowhere"),
            lambda: path.rename(sibling), lambda: path.rename(elsewhere), lambda: os.link(path, elsewhere, follow_symlinks=False),
            lambda: os.truncate(path, rng.randrange(9000)), lambda: path.chmod(rng.choice([0o600, 0o4755])),
            lambda: os.chown(path, rng.randrange(3), 0), lambda: os.utime(path, (1, rng.randrange(99))),
            lambda: os.setxattr(path, "user.tag", rng.randbytes(4)),
        ]
    rng.choice(operations)()


def churn(root, seed, count):
    """Returns how many operations succeeded."""
    rng, succeeded = random.Random(seed), 0
    for _ in range(count):
        try:
            operate(root, rng)
            succeeded += 1
        except OSError as error:
            if error.errno not in RACES:
                raise
    return succeeded


def describe(root):
    """Everything that a client can see below `root`."""
    found = {}
    for path in root.iterdir():
        s = path.lstat()
        contents = describe(path) if stat.S_ISDIR(s.st_mode) else path.read_bytes() if stat.S_ISREG(s.st_mode) else os.readlink(path)
        xattrs = {name: os.getxattr(path, name) for name in os.listxattr(path, follow_symlinks=False)}
        found[path.name] = (s.st_ino, s.st_mode, s.st_nlink, s.st_uid, s.st_gid, s.st_size, s.st_mtime_ns, xattrs, contents)
    return found
