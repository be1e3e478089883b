"""Terraform's AWS provider, run by OpenTofu, manages every bucket setting."""
import os
import shutil
import sys
from pathlib import Path

import pytest

from cluster import HOLDFAST, run
from support.s3.access import gateway, http
from support.s3.event_consumers import Receiver, get_rules

TOFU = shutil.which("tofu", path=os.pathsep.join([f"{sys.prefix}/terraform/bin", os.environ["PATH"]]))
# conda-forge installs the provider here.
PLUGINS = TOFU and Path(TOFU).parents[1] / "plugins"
pytestmark = [pytest.mark.full,
              pytest.mark.skipif(not (PLUGINS and PLUGINS.exists()), reason="needs micromamba and `scripts/deps.sh .venv full`")]


def terraform(cluster, directory):
    """A function that runs a command on `clients/buckets.tf`. It inherits no settings, and knows no address but the gateway's."""
    directory.mkdir()
    shutil.copy(Path(__file__).parent / "clients/buckets.tf", directory)
    settings = directory / "settings.tfrc"
    settings.write_text(f'disable_checkpoint = true\nprovider_installation {{\n  filesystem_mirror {{ path = "{PLUGINS}" }}\n}}\n')
    env = {"HOME": str(directory), "TF_CLI_CONFIG_FILE": str(settings), "CHECKPOINT_DISABLE": "1", "TF_INPUT": "0",
           "AWS_EC2_METADATA_DISABLED": "true", "AWS_ENDPOINT_URL": cluster.endpoint, "TF_VAR_endpoint": cluster.endpoint,
           "TF_VAR_access_key": cluster.keys[0], "TF_VAR_secret_key": cluster.keys[1]}

    def command(*arguments, days=1, **options):
        return run(TOFU, *arguments, "-no-color", cwd=directory, env=env | {"TF_VAR_days": str(days)}, timeout=400, **options)

    return command


@pytest.mark.timeout(1200)
def test_terraform_applies_plans_no_change_and_destroys(work):
    with gateway(work) as c, Receiver() as receiver:
        run(HOLDFAST, "webhook", "create", "thumbs", "--url", receiver.url, "--bucket", "home", "--data", c.data)
        tofu, s3 = terraform(c, Path(work, "terraform")), c.s3()
        tofu("init")
        for days in [1, 2]:
            tofu("apply", "-auto-approve", days=days)
            tofu("plan", "-detailed-exitcode", days=days)
            assert http(c, "GET", "/site/index.html").text == f"kept for {days} days"
        s3.put_object(Bucket="vault", Key="locked", Body=b"data")

        run(HOLDFAST, "snapshot", "create", "site", "monday", "--data", c.data)
        refused = tofu("destroy", "-auto-approve", check=False)
        assert refused.returncode == 1 and "'monday'" in refused.stderr
        run(HOLDFAST, "snapshot", "delete", "site", "monday", "--data", c.data)
        tofu("destroy", "-auto-approve")
        assert [bucket["Name"] for bucket in s3.list_buckets()["Buckets"]] == ["home"]
        assert get_rules(s3, "home") == []
