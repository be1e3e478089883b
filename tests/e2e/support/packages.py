"""What the tests of the Debian package, the tarball and the image share."""
import os
import re
import tomllib

from cluster import REPO

# The environment in which the packaging scripts accept a test build.
ANY_BUILD = os.environ | {"HOLDFAST_TEST_PACKAGE_ANY_BUILD": "1"}


def assert_has_notices(prefix):
    parts = re.split(r"^={100}$", (prefix / "share/doc/holdfast/THIRD-PARTY-NOTICES.txt").read_text(), flags=re.M)
    notices = {}
    for crates, text in zip(parts[1::2], parts[2::2], strict=True):
        for name, version in re.findall(r"^(\S+) (\S+) \(", crates, re.M):
            notices[name, version] = notices.get((name, version), "") + text

    locked = {(crate["name"], crate["version"]) for crate in tomllib.loads((REPO / "Cargo.lock").read_text())["package"]}
    assert len(notices) > 200 and notices.keys() <= locked

    by_name = {name: text for (name, _), text in notices.items()}
    # In order: a crate's own file, bundled C code, a file of the same repository, and two standard texts.
    expected = {"tokio": "Tokio Contributors", "libmimalloc-sys": "Microsoft", "tonic-prost": "2019 gRPC authors",
                "openraft": "Apache License", "vsimd": "Permission is hereby granted"}
    assert [name for name, words in expected.items() if words not in by_name[name]] == []
    assert not {"proptest", "serde_derive", "holdfast"} & by_name.keys()
