"""The chart accepts the values of release 0.3.0 and later."""
import shutil

import pytest
import yaml

from cluster import run
from support.k8s_tools import k8s_cluster, tool
from support.releases.fixtures import FIXTURES_4, FIXTURES_5, FIXTURES_6, FIXTURES_7, FIXTURES_8

pytestmark = pytest.mark.full


@pytest.mark.parametrize("reused", [False, True])
@pytest.mark.parametrize("directory", [FIXTURES_4, FIXTURES_5, FIXTURES_6, FIXTURES_7, FIXTURES_8], ids=lambda directory: directory.name)
def test_the_chart_renders_with_the_released_values(tmp_path, directory, reused):
    chart, values = shutil.copytree(k8s_cluster.CHART, tmp_path / "holdfast"), directory / "values.yaml"
    if reused:
        # `helm upgrade --reuse-values` ignores the defaults of the new chart.
        shutil.copy(values, chart)
    text = run(tool("helm"), "template", "holdfast", chart, "--values", values, env={"KUBECONFIG": "/dev/null"}).stdout
    [nodes] = [each["spec"] for each in yaml.safe_load_all(text) if each and each["kind"] == "StatefulSet"]
    assert nodes["replicas"] == 3 and nodes["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] == "100Gi"
    assert "<nil>" not in text
