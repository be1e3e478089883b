"""The chart accepts the values of the previous release."""
import shutil

import pytest
import yaml

from cluster import run
from support.k8s_tools import k8s_cluster, tool
from support.releases.fixtures import RELEASED_FIXTURES

pytestmark = pytest.mark.full


@pytest.mark.parametrize("reused", [False, True])
def test_the_chart_renders_with_the_released_values(tmp_path, reused):
    chart, values = shutil.copytree(k8s_cluster.CHART, tmp_path / "holdfast"), RELEASED_FIXTURES / "values.yaml"
    if reused:
        # `helm upgrade --reuse-values` ignores the defaults of the new chart.
        shutil.copy(values, chart)
    text = run(tool("helm"), "template", "holdfast", chart, "--values", values, env={"KUBECONFIG": "/dev/null"}).stdout
    [nodes] = [each["spec"] for each in yaml.safe_load_all(text) if each and each["kind"] == "StatefulSet"]
    assert nodes["replicas"] == 3 and nodes["volumeClaimTemplates"][0]["spec"]["resources"]["requests"]["storage"] == "100Gi"
    assert "<nil>" not in text
