"""The units that the manual writes. The `systemd` suites run them."""
import os
import re
from pathlib import Path

from cluster import HOLDFAST, run
from support.transcripts import blocks


def test_the_backup_job_runs_and_fails_without_its_mount(work):
    script = blocks("operate/back-up.md", "Back up three hosts to another machine", "sh")
    unit = dict(re.findall(r"^(\w+)=(.*)", script.split("backup-shared.service <<END")[1].split("\nEND")[0], re.M))
    # If one of these is not met, systemd skips the job, and the unit keeps its last result.
    assert not [key for key in unit if re.match("Requi|BindsTo|Condition|Assert", key)]
    assert unit["Wants"] == unit["After"] == "holdfast-mount@shared.service"

    Path(work, "shared").mkdir()
    Path(work, "shared/kept").touch()
    Path(work, "cluster-id").write_text("0" * 32 + "\n")
    Path(work, "point").mkdir()
    env = {"PATH": os.pathsep.join([os.path.dirname(HOLDFAST), os.environ["PATH"]])}
    job = run("sh", "-c", unit["ExecStart"].replace("/backup/", f"{work}/"), cwd=f"{work}/point", env=env, check=False)
    assert job.returncode == 1 and os.listdir(f"{work}/shared") == ["kept"]
