"""JSON output keeps the sentences of the first release, and the terminal shows them in the manual's terms."""
import json
import re
import shutil
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.releases.fixtures import migrated, unpacked


@pytest.mark.root
def test_status_after_a_restore_with_a_stale_osd(work):
    with migrated(work, "clean") as c:
        osd, older = Path(c.data, "osd.1"), Path(work, "older")
        run("cp", "-a", osd, older)
        c.start().admin("meta", "backup", c.backup)
        c.stop()
        shutil.rmtree(osd)
        older.rename(osd)
        c.admin("meta", "restore", c.backup, "--yes")
        status = c.start().status()

        why = status["osds"][1]["why"]
        assert re.fullmatch(rf"stale: {re.escape(str(osd))} went back in time \(.*\): a copy of a former time was put there; "
                            "bring back the newest, or replace this OSD", why)
        assert f"osd.1 is lost: {why}" in status["reasons"]
        assert ("the metadata is from before (a backup, or a log that may not be the newest): nothing is deleted that it does not know "
                "until `holdfast admin meta confirm`") in status["reasons"]
        assert status["notes"] == ["osd.0 osd.2 osd.3 osd.4 osd.5 lie on one device: what is stored in 4+2 would be lost with it"]
        assert {"OsdLost", "MetadataUnconfirmed", "SharedDevice"} <= {condition["code"] for condition in status["conditions"]}
        assert json.loads(c.admin("osd", "list", "--json").stdout)[1]["why"] == why

        table = run(HOLDFAST, "status", c.data).stdout
        assert "the metadata may be stale" in table and "osd.5 share one device" in table
        for shown in (table, c.admin("osd", "list").stdout, c.output):
            assert f"{osd} is an older copy of this OSD" in shown and "former time" not in shown


@pytest.mark.root
@pytest.mark.parametrize("command, file, in_json, on_terminal", [
    ("dump", "holdfast.json", "is damaged: its checksum does not fit; name another data folder", "is damaged: checksum mismatch"),
    ("admin meta check", "meta/state.redb", "the state's file is damaged", "the database file is damaged"),
])
def test_damage_in_a_stopped_cluster(work, command, file, in_json, on_terminal):
    with unpacked(work, "backup") as c:
        path = Path(c.data, file)
        path.write_bytes(path.read_bytes().replace(b"1+0", b"2+0") if file == "holdfast.json" else b"")
        as_json, as_text = (run(HOLDFAST, *command.split(), c.data, *flags, check=False) for flags in (["--json"], []))
        assert as_json.returncode == as_text.returncode == 1
        assert in_json in as_json.stdout and on_terminal in as_text.stdout and in_json not in as_text.stdout
