"""Chromium signs in at npm's oidc-provider, through a relay that alternates between two gateways."""
import itertools
import json
import re
from pathlib import Path
from types import SimpleNamespace

import pytest

from cluster import wait_for
from support.console_page import Page, Relay, call, console_url
from support.loopback import Site
from support.s3.access import policy_key
from support.servers.identity_providers import real_provider, rewrite, role
from support.sign_in import leave_for_provider, load, sign_in

pytestmark = pytest.mark.full
SECRET = "s3cret with+signs%"


@pytest.fixture(scope="module")
def site(module_work):
    work = Path(module_work)
    with Site(work) as processes, Relay("") as relay, real_provider(f"{relay.url}/_console/", SECRET) as issuer:
        rules = work / "oidc.toml"
        rules.write_text("")
        (work / "oidc.secret").write_text(SECRET + "\n")
        flags = ["--console", "0", "--oidc-file", rules]
        a = processes.node("a", "--init", *flags).start()
        b = processes.joiner("b", processes.token(a), "--roles", "gateway", *flags).start()
        key = policy_key(a, ("Allow GetObject PutObject", "home/${oidc:user}/*"), ("Allow List*", "home"))[0]
        text = (f'[provider.company]\nissuer = "{issuer}"\naudience = "holdfast"\nconsole-url = "{relay.url}"\n'
                f'client-secret-file = "oidc.secret"\nuser-claim = "nickname"\n' + role("staff", key=key) +
                role("auditor", 'groups = "audit"', admin="read-only") + role("operator", 'groups = "ops"', admin="full"))
        a.rules = b.rules = rules
        load(a, text)
        load(b, text + "# for the second gateway\n")
        gateways = itertools.cycle([console_url(a), console_url(b)])
        site = SimpleNamespace(a=a, b=b, url=relay.url, text=text, change=None, calls=[])

        def alternate(line, body):
            relay.target = next(gateways)
            site.calls.append(line)
            return site.change(line, body) if site.change else body

        relay.before = alternate
        yield site


@pytest.fixture
def page(site, work):
    site.change = None
    with Page(work) as page:
        yield page


def test_a_user_signs_in_and_uploads_with_groups_from_userinfo(site, page, work):
    sign_in(page, site.url, "alice+staff")
    page.sees("alice as staff", "#account")
    assert page.evaluate("[location.search, sessionStorage.getItem('holdfast-sign-in')]") == ["", None]
    file = Path(work, "report.txt")
    file.write_text("figures")
    page.go("files", "home", "alice/")
    page.upload(file)
    assert site.a.s3().get_object(Bucket="home", Key="alice/report.txt")["Body"].read() == b"figures"
    page.reload()
    assert page.names() == ["report.txt"]
    page.go("keys")
    page.sees("Sign in to administer")
    page.screenshot("sign-in-with-provider")


def test_the_page_keeps_its_session_while_the_file_is_empty(site, page):
    def load_both(text):
        counts = {node: node.output.count("sign-in: loaded") for node in (site.a, site.b)}
        rewrite(site.a.rules, text)
        wait_for("the new rules", lambda: all(node.output.count("sign-in: loaded") > count for node, count in counts.items()))

    sign_in(page, site.url, "carol+staff")
    page.sees("This folder is empty")
    try:
        load_both("")
        page.reload()
        page.sees("no rules for sign-in at the moment")
    finally:
        load_both(site.text)
    page.click("Try again")
    page.sees("This folder is empty")
    page.sees("carol as staff", "#account")


@pytest.mark.parametrize("chosen,status", [("auditor", 403), ("operator", 200)])
def test_an_administrator_has_the_rights_of_the_one_role_that_was_chosen(site, page, chosen, status):
    sign_in(page, site.url, "bob+audit+ops+staff")
    page.sees("Choose a role")
    page.screenshot("choose-a-role")
    page.click(chosen)
    page.sees("home", "main")
    page.evaluate("import('./session.js').then(({session}) => window.held = session)")
    held = page.until("window.held")
    bearer = held["admin"]["bearer"]
    assert held["key"] is None
    for node in site.a, site.b:
        assert call(console_url(node), "GetStatusPage", bearer)[0] == 200
        assert call(console_url(node), "CreateKey", bearer, {"name": chosen})[0] == status
        assert re.search(f'audit: user "bob" in the role {chosen} from .*: {"done" if status == 200 else "denied"}', node.output)
    url = console_url(site.a)
    assert [call(url, "CreateAdminToken", bearer)[0], call(url, "ListKeys", bearer[:-4] + "AAAA")[0]] == [404, 401]
    load(site.a, site.text.replace(f"role.{chosen}", "role.renamed"))
    assert call(url, "ListKeys", bearer)[0] == 401
    load(site.a, site.text)
    load(site.b, site.text + f"# after {chosen}\n")


@pytest.mark.parametrize("field,account,text", [
    ("nonce", "eve+staff", "nonce belongs to another sign-in"), ("verifier", "eve+staff", "invalid_grant"),
    (None, "eve+guests", "no role here"),
])
def test_a_wrong_nonce_or_verifier_and_an_account_without_a_role_are_refused(site, page, field, account, text):
    def replace(line, body):
        return json.dumps(json.loads(body) | {field: "A" * 43}, separators=",:") if field and "FinishSignIn" in line else body

    site.change = replace
    sign_in(page, site.url, account)
    page.sees(text, ".problem")
    assert page.evaluate("sessionStorage.length") == 0


def test_a_wrong_state_and_an_error_of_the_provider_end_on_the_page(site, page):
    leave_for_provider(page, site.url)
    site.calls.clear()
    page.call("Page.navigate", url=f"{site.url}/_console/?code=planted&state=wrong")
    page.sees("has not begun that sign-in", ".problem")
    leave_for_provider(page, site.url)
    page.evaluate("document.querySelector('a[href$=abort]').click()")
    page.sees("End-User aborted", ".problem")
    assert not any("FinishSignIn" in line for line in site.calls) and page.evaluate("location.search") == ""
