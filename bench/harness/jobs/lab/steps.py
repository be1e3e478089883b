"""The steps, as shell commands in the root of a mount. `$SOURCE` is the local directory that `sources.py` fills."""

from typing import NamedTuple


class Step(NamedTuple):
    title: str
    command: str
    # Prints what the command has changed. It runs afterwards, on a new mount of the other client.
    check: str = ""
    # The other client runs this first, and stays mounted.
    elsewhere: str = ""


def contents(directories: str) -> str:
    return f"find {directories} -type f -exec cksum {{}} + -o -print | sort"


def names(directories: str) -> str:
    return f"find {directories} | sort"


# In running order. Each step finds the files of those before it.
STEPS = {
    "untar": Step("unpack a tree with `tar`", 'tar -xf "$SOURCE"/tree.tar', contents("tree")),
    "du": Step("`du` of the tree", "du -s --inodes tree"),
    "find": Step("`find` by name", "find tree -name '*7.c' | sort"),
    "grep": Step("`grep -r`", "grep -rc import tree | sort"),
    "rsync-nothing": Step("`rsync` without changes", 'rsync -ai --omit-dir-times "$SOURCE"/tree/ tree'),
    "link-seen": Step(
        "`cp -al` of a tree that another client has listed",
        "cp -al tree linked",
        r"find linked -type f -printf '%p %n %s\n' | sort",
        elsewhere="du -s tree",
    ),
    "rm-rf-seen": Step("`rm -rf` of a tree that another client has listed", "rm -rf linked", "ls", elsewhere="du -s linked"),
    "rm-rf": Step("`rm -rf` of the tree", "rm -rf tree", "ls"),
    # The check also refreshes the index. Git reads every file that is as new as its index.
    "git-clone": Step("`git clone`", 'git clone -q --no-hardlinks "$SOURCE" clone', f"{contents('clone/tree')}; git -C clone status -s"),
    "git-status": Step("`git status`", "git -C clone status -s"),
    "git-checkout": Step("`git checkout` of a tenth of the files", "git -C clone checkout -q other", contents("clone/tree")),
    "cp-flat": Step("`cp -r` of a flat directory", 'cp -r "$SOURCE"/flat .', names("flat")),
    "convert-flat": Step(
        "write a result beside each of its files",
        'for file in flat/*.json; do read -r line < $file; echo "$line" > ${file%.json}.txt; done',
        names("flat"),
    ),
    "mv-flat": Step("`mv` of the results to another directory", "mkdir results; mv flat/*.txt results", contents("results") + "; ls flat"),
    "rm-rf-flat": Step("`rm -rf` of the flat directory", "rm -rf flat", "ls"),
    "cp-samples": Step("copy a data set, as files and as one database", 'cp -r "$SOURCE"/samples .', names("samples")),
    "read-samples": Step("four workers read its files in random order", 'xargs -a "$SOURCE"/shuffled -P4 -n25 cksum | sort'),
    "mapped-samples": Step("read its mapped database in random order", '"$PYTHON" "$MAPPED" samples/database'),
}
