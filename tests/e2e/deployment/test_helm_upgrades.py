"""Upgrades of the chart on an API server that runs no pods. The tests play kubelet and the controllers."""
import base64
import contextlib
import json
import secrets
import subprocess
from pathlib import Path

import pytest
import yaml

from cluster import HOLDFAST, REPO, run, wait_for
from support.k8s_tools import k8s_cluster, tool
from support.loopback import SUBNET, Site, address, cli, status_when
from support.releases.fixtures import RELEASE, require_release
from support.s3.access import create_key, gateway
from support.servers.identity_providers import role
from support.sign_in import load, run_sdk, warnings

pytestmark = pytest.mark.full
CHART, HOST = k8s_cluster.CHART, f"{SUBNET}200"


class Api:
    def __init__(self, work):
        self.work, self.authority = work, work / "certificates/apiserver.crt"
        self.env = {"KUBECONFIG": str(work / "kubeconfig"), "HOME": str(work)}

    def kubectl(self, *arguments, check=True):
        return run(tool("kubectl"), *arguments, env=self.env, check=check).stdout

    def helm(self, verb, *arguments, check=True):
        return run(tool("helm"), verb, "holdfast", *arguments, env=self.env, check=check)

    def get(self, name):
        return json.loads(self.kubectl("get", name, "-o", "json"))

    def secret(self, name, key="token"):
        return base64.b64decode(self.get(f"secret/holdfast-{name}").get("data", {}).get(key, "")).decode()

    def patch(self, name, *flags, **fields):
        self.kubectl("patch", name, "--type=merge", "-p", json.dumps(fields), *flags)


@pytest.fixture(scope="module")
def server(module_work):
    work, token = Path(module_work), secrets.token_hex(16)
    api, key, etcd, peer = Api(work), work / "accounts.key", f"http://{HOST}:2379", f"http://{HOST}:2380"
    run("openssl", "genrsa", "-out", key, "2048")
    (work / "tokens.csv").write_text(f"{token},admin,admin,system:masters\n")
    (work / "kubeconfig").write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "local", "users": [{"name": "admin", "user": {"token": token}}],
        "clusters": [{"name": "local", "cluster": {"server": f"https://{HOST}:6443", "certificate-authority": str(api.authority)}}],
        "contexts": [{"name": "local", "context": {"cluster": "local", "user": "admin"}}]}))
    programs = {
        "etcd": f"""--data-dir {work}/etcd --listen-client-urls {etcd} --advertise-client-urls {etcd} --listen-peer-urls {peer}
            --initial-advertise-peer-urls {peer} --initial-cluster default={peer}""",
        "kube-apiserver": f"""--etcd-servers {etcd} --bind-address {HOST} --advertise-address {HOST} --endpoint-reconciler-type none
            --cert-dir {api.authority.parent} --token-auth-file {work}/tokens.csv --authorization-mode RBAC --allow-privileged
            --service-account-key-file {key} --service-account-signing-key-file {key} --service-account-issuer https://{HOST}""",
    }
    with contextlib.ExitStack() as stack:
        for program, flags in programs.items():
            log = stack.enter_context(open(work / f"{program}.log", "wb"))
            stack.callback(stack.enter_context(subprocess.Popen([tool(program), *flags.split()], stderr=log)).kill)
        wait_for("the API server", lambda: "Serving securely" in (work / "kube-apiserver.log").read_text(), 180)
        wait_for("its readiness", lambda: api.kubectl("get", "--raw", "/readyz", check=False) == "ok", 180)
        yield api


@pytest.fixture
def api(server):
    """Has the chart of the previous release installed."""
    if run("git", "-C", REPO, "archive", "-o", server.work / "chart.tar", RELEASE, "packaging/helm", check=False).returncode:
        pytest.skip(f"needs the commit {RELEASE}")
    run("tar", "-xf", "chart.tar", cwd=server.work)
    server.helm("install", server.work / "packaging/helm/holdfast", "--set", "image.tag=0.8.0")
    yield server
    server.helm("uninstall")
    server.kubectl("delete", "secrets,jobs", "--all")


def test_a_new_image_leaves_the_template_of_working_mounters_alone(api):
    def upgrade(values):
        api.helm("upgrade", CHART, "--reuse-values", "--set", values)
        mounter = api.get("daemonset/holdfast-mounter")
        pod = mounter["spec"]["template"]["spec"]
        return mounter["metadata"]["generation"], pod["containers"][0]["image"].partition(":")[2], pod.get("hostPID")

    api.patch("secret/holdfast-join", stringData={"token": "any"})
    api.patch("daemonset/holdfast-mounter", "--subresource=status", status={"numberReady": 1})
    assert upgrade("image.tag=0.9.0") == (1, "0.8.0", True)
    assert api.get("statefulset/holdfast")["spec"]["template"]["spec"]["priorityClassName"] == "system-node-critical"
    assert upgrade("driver.mounter.imageTag=0.9.0") == upgrade("driver.mounter.imageTag=,image.tag=0.9.1") == (2, "0.9.0", True)
    api.patch("daemonset/holdfast-mounter", "--subresource=status", status={"numberReady": 0})
    assert upgrade("image.tag=0.9.2") == (3, "0.9.2", True)


def test_neither_an_upgrade_nor_a_rollback_leaves_members_without_pods(api):
    def scale(count):
        return api.helm("upgrade", CHART, "--set", f"storage.replicas={count}", check=False)

    api.patch("secret/holdfast-join", stringData={"token": "any"})
    assert "Upgrade the image first" in scale(1).stderr
    assert [scale(count).returncode for count in (3, 5)] == [0, 0]
    api.patch("secret/holdfast-join", stringData={"replicas": "5"})
    assert "members need 5" in scale(3).stderr
    # Nothing runs the hook here, so it never gives its consent.
    assert api.helm("rollback", "--timeout=1s", check=False).returncode and "-le 3 " in str(api.get("job/holdfast-members"))
    assert api.get("statefulset/holdfast")["spec"]["replicas"] == 5
    api.helm("rollback", "3", "--no-hooks")
    api.patch("secret/holdfast-join", stringData={"replicas": "3"})
    assert scale(3).returncode == 0


@pytest.mark.root
def test_the_node_plugins_keep_the_tokens_of_the_previous_release(api, work):
    @contextlib.contextmanager
    def publisher(binary):
        """The container `tokens`, with its arguments and its service account."""
        arguments = api.get("statefulset/holdfast")["spec"]["template"]["spec"]["containers"][1]["args"]
        arguments = [each.replace("/data/node", node.data).replace("--nodes=3", "--nodes=1") for each in arguments]
        script = f"""mount -t tmpfs tmpfs /var/run; account=/var/run/secrets/kubernetes.io/serviceaccount; mkdir -p $account; cd $account
            cp {api.authority} ca.crt; echo default > namespace; echo {api.kubectl("create", "token", "holdfast-storage").strip()} > token
            KUBERNETES_SERVICE_HOST={HOST} KUBERNETES_SERVICE_PORT=6443 exec "$@" """
        with subprocess.Popen(["unshare", "--mount", "sh", "-ec", script, "sh", binary, *arguments]) as process:
            try:
                yield
            finally:
                process.kill()

    def may_create(bucket, token):
        (site.work / "token").write_text(token)
        flags = ["--cluster", address("a"), "--token-file", site.work / "token"]
        run(HOLDFAST, "cluster", "token", "list", *flags)
        return run(HOLDFAST, "fs", "create", bucket, *flags, check=False).returncode == 0

    released = require_release()
    with Site(work) as site:
        node = site.process("a", "up", "data", "--init", "--host", "holdfast-2", "--listen", address("a"), "--s3", "0")
        node.command = lambda: ["env", "-C", node.work, released, *node.args]
        node.start()
        with publisher(released):
            tokens = [wait_for(f"the token {name}", lambda name=name: api.secret(name)) for name in ("driver", "mounts")]
        api.helm("upgrade", CHART, "--reuse-values", "--set", "image.tag=next")
        node.stop()
        del node.command
        status_when(node.start())
        cli(node, "admin", "upgrade")

        api.patch("secret/holdfast-join", data={"token": None})
        with publisher(HOLDFAST):
            wait_for("a new token for joins", lambda: api.secret("join"))
        assert [api.secret("driver"), api.secret("mounts")] == tokens and api.secret("join", "replicas") == "3"
        assert [may_create(f"k8s-{number}", token) for number, token in enumerate(tokens)] == [True, False]


def test_a_service_account_signs_in_by_the_charts_rules_and_another_one_is_refused(server, work):
    for account in "gateway", "app", "other":
        server.kubectl("create", "serviceaccount", account)
    values = ["--set", f"oidc.enabled=true,oidc.issuer=https://{HOST}", "--show-only", "templates/oidc.yaml"]
    rules = yaml.safe_load(server.helm("template", CHART, *values).stdout)["data"]["oidc.toml"]
    rules = rules.replace("kubernetes.default.svc", f"{HOST}:6443").replace("/var/run/secrets/kubernetes.io/serviceaccount", work)
    Path(work, "ca.crt").write_text(server.authority.read_text())
    Path(work, "token").write_text(server.kubectl("create", "token", "gateway"))
    file = Path(work, "oidc.toml")
    file.write_text(rules)
    with gateway(work, "--oidc-file", file) as c:
        c.rules = file
        load(c, rules + role("app", 'sub = "system:serviceaccount:default:app"', "kubernetes", key=create_key(c)[0], max_session="5m"))
        results = []
        for account, audience in ("app", "holdfast"), ("other", "holdfast"), ("app", f"https://{HOST}"):
            Path(work, "id.jwt").write_text(server.kubectl("create", "token", account, "--audience", audience))
            results.append(run_sdk(c, Path(work, "id.jwt"), "app"))
            assert not (problem := warnings(c)), problem
    assert results[0].stdout == "2\n" and "AccessDenied" in results[1].stderr, results
    assert f'its audience is ["https://{HOST}"], not "holdfast"' in results[2].stderr, results
