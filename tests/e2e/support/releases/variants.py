"""Lists the variants of the enums that postcard stores. It numbers them by their position in the source."""
import re
from collections.abc import Iterator
from pathlib import Path

# Every type in a log entry, a row, a key on etcd or an image is defined in one of these folders.
FOLDERS = ["objstore/base/src", "objstore/proto/src", "meta/core/src", "meta/log/src", "meta/etcd/src", "meta/server/src/image"]
ENUM = re.compile(r"#\[derive\([^)]*erialize[^)]*\)]\s*(?:#\[.*]\s*)*(?:pub(?:\([^)]*\))? )?enum (\w+)[^{]*\{")
STRING_OR_COMMENT = re.compile(r'//.*|"(?:\\.|[^"\\\n])*"')


def names(body: str) -> Iterator[str]:
    """The variants in the text that follows an enum's opening brace."""
    depth = 0
    for token in re.findall(r"\w+|[][(){}]", body):
        if token in "[({":
            depth += 1
        elif token in "])}":
            depth -= 1
        elif depth == 0 and token[0].isupper():
            yield token

        if depth < 0:
            return


def in_source(source: str) -> Iterator[str]:
    code = STRING_OR_COMMENT.sub("", source.partition("#[cfg(test)]\nmod tests {")[0])
    for enum in ENUM.finditer(code):
        yield from (f"{enum[1]} {number} {name}" for number, name in enumerate(names(code[enum.end():])))


def observe(tree: Path) -> list[str]:
    """One line for each variant: the crate, the enum, the number and the name."""
    lines = list[str]()
    for folder in FOLDERS:
        crate = folder.partition("/src")[0]
        paths = [path for path in sorted((tree / folder).rglob("*.rs")) if "tests" not in str(path.relative_to(tree))]
        lines += (f"{crate} {line}" for path in paths for line in in_source(path.read_text()))
    return lines
