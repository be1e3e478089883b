"""A bucket's marks and rules in the console, and the forms for its policy and its lifecycle rules."""
import json
import pwd

import pytest

from support.bucket_rules import create_with_all_rules, public_policy, set_rules
from support.console_page import Page, console_url, link, look
from support.loopback import Site, cli
from support.s3.access import outcome
from support.s3.policies import deny, document

pytestmark = pytest.mark.full

MARKUP = "<img src=x>&amp;"


@pytest.fixture(scope="module")
def site(module_work):
    with Site(module_work) as site:
        yield site


@pytest.fixture(scope="module")
def a(site):
    return site.node("a", "--init", "--osds", 1, "--console", "0").start()


@pytest.fixture(scope="module")
def browser(module_work):
    with Page(module_work) as page:
        yield page


@pytest.fixture
def page(a, browser):
    browser.visit(link(a))
    browser.until("labelled('Sign out') !== undefined")
    yield browser
    assert not browser.evaluate("window.faults") and not browser.evaluate("document.querySelector('main img') !== null")


def marks(page):
    return page.evaluate("[...document.querySelectorAll('main .mark')].map((node) => node.textContent)")


def test_every_list_has_the_marks_and_the_page_has_the_rules(site, a, page):
    create_with_all_rules(a.s3(), "lab")
    for place in (["buckets"], ["files"], ["buckets", "lab"]):
        page.go(*place)
        assert marks(page) == ["public", "expires", "locked"], place
    for text in ["a PUBLIC policy", "arn:aws:s3:::lab/*", "delete objects after 7 days", "30 days in governance", "https://lab.example"]:
        page.sees(text)
    page.go("status")
    page.sees("lab (public, expires, locked)")

    page.sign_in(console_url(a), token=site.token(a, "create", "admin", "--admin").read_text().strip())
    page.go("buckets", "lab")
    page.sees("also sign in with an S3 key")
    assert page.evaluate("labelled('Edit policy') === undefined && labelled('Add rule') === undefined")


def test_a_policy_is_set_refused_and_removed(a, page):
    s3 = a.s3()
    s3.create_bucket(Bucket="site")
    page.go("buckets", "site")
    policy = public_policy("site").replace("site/*", f"site/{MARKUP}*")

    page.click("Edit policy")
    page.fill(policy="{")
    assert page.submit("Save") and outcome(s3.get_bucket_policy, Bucket="site") == "NoSuchBucketPolicy"
    page.fill(policy=policy)
    page.click("Save")
    page.sees(MARKUP, "#access pre")
    assert s3.get_bucket_policy(Bucket="site")["Policy"] == policy and marks(page) == ["public"]

    page.click("Edit policy")
    page.fill(policy="")
    s3.put_bucket_policy(Bucket="site", Policy=public_policy("site", "other"))
    assert "has changed since" in page.submit("Save")
    page.reload()
    page.click("Edit policy")
    page.fill(policy="")
    assert not page.submit("Save") and outcome(s3.get_bucket_policy, Bucket="site") == "NoSuchBucketPolicy"


def test_a_lifecycle_rule_is_added_changed_and_removed_without_touching_the_others(a, page):
    s3 = a.s3()
    s3.create_bucket(Bucket="logs")

    def rules():
        return s3.get_bucket_lifecycle_configuration(Bucket="logs")["Rules"]

    page.go("buckets", "logs")
    page.click("Add rule")
    page.fill(id=MARKUP, prefix=MARKUP, days="7")
    assert "Tick the box" in page.submit("Save")
    assert outcome(s3.get_bucket_lifecycle_configuration, Bucket="logs") == "NoSuchLifecycleConfiguration"
    page.fill(confirmed=True)
    page.click("Save")
    page.sees(f"keys that start with {MARKUP}: delete objects after 7 days", "#lifecycle")
    added = {"ID": MARKUP, "Status": "Enabled", "Filter": {"Prefix": MARKUP}, "Expiration": {"Days": 7}}
    assert rules() == [added]

    tagged = {"ID": "tagged", "Status": "Enabled", "Filter": {"And": {"Prefix": "a/", "Tags": [{"Key": "k", "Value": "v"}]}},
              "Expiration": {"Days": 3}, "NoncurrentVersionExpiration": {"NoncurrentDays": 2, "NewerNoncurrentVersions": 5}}
    set_rules(s3, "logs", added, tagged)
    page.go("buckets", "logs")
    page.click("Edit the rule tagged")
    page.fill(days="", old_days="9", confirmed=True)
    assert not page.submit("Save")
    del tagged["Expiration"]
    tagged["NoncurrentVersionExpiration"]["NoncurrentDays"] = 9
    assert rules() == [added, tagged]

    page.click("Add rule")
    page.fill(id="tagged", days="1", confirmed=True)
    assert "has this name" in page.submit("Save") and rules() == [added, tagged]
    page.click("Cancel", f"Remove the rule {MARKUP}")
    assert not page.submit("Remove") and rules() == [tagged]
    page.click("Remove the rule tagged")
    assert not page.submit("Remove")
    page.sees("Nothing expires")


def test_owners_have_the_names_that_the_host_knows(a, page):
    known = pwd.getpwuid(1)
    for owner in (["--user", 1], ["--user", 987654]):
        cli(a, "quota", "set", "home", *owner, "--bytes", "1G")
    page.go("buckets", "home")
    cells = page.evaluate("[...document.querySelectorAll('td span')].map((node) => node.textContent)")
    assert {f"User 1 ({known.pw_name})", "User 987654"} <= set(cells), json.dumps(cells)

    look(page, "owners", 1300)
    page.screenshot("owners-phone", width=360, height=1300)
    lines = """[...document.querySelectorAll('td span')].filter((node) => /^User/.test(node.textContent))
        .map((node) => node.getClientRects().length)"""
    assert max(page.evaluate(lines)) <= 2 and "0 files" in page.evaluate("document.querySelector('td small').innerText")


def test_a_period_that_s3_cannot_hold_is_refused_with_the_limit(a, page):
    s3 = a.s3()
    s3.create_bucket(Bucket="periods")
    page.go("buckets", "periods")
    page.click("Add rule")
    for days in ["1e30", "9" * 22, "99999999999", "3,650", "1.5", "0"]:
        page.fill(id="long", days=days, confirmed=True)
        assert "from 1 to 2147483647" in page.submit("Save"), days
    look(page, "period-refused")
    assert outcome(s3.get_bucket_lifecycle_configuration, Bucket="periods") == "NoSuchLifecycleConfiguration"

    page.fill(days="2147483647")
    assert not page.submit("Save")
    assert s3.get_bucket_lifecycle_configuration(Bucket="periods")["Rules"][0]["Expiration"] == {"Days": 2147483647}


def test_the_form_shows_a_tag_and_asks_before_it_replaces_a_date(a, page):
    def expiration():
        return s3.get_bucket_lifecycle_configuration(Bucket="dated")["Rules"][0]["Expiration"]

    s3 = a.s3()
    s3.create_bucket(Bucket="dated")
    set_rules(s3, "dated", {"ID": "old", "Status": "Enabled", "Filter": {"Tag": {"Key": "k", "Value": MARKUP}},
                            "Expiration": {"Date": "2040-01-01T00:00:00Z"}})
    page.go("buckets", "dated")
    page.click("Edit the rule old")
    for text in [f"with the tag k={MARKUP}", "from 2040-01-01 on"]:
        page.sees(text, "dialog")
    assert page.evaluate("front().querySelector('[name=prefix]').placeholder") != "All keys"

    page.fill(days="3", confirmed=True)
    assert "replace the date 2040-01-01" in page.submit("Save") and list(expiration()) == ["Date"]
    look(page, "rule-with-date", 900)
    page.fill(drops_date=True)
    assert not page.submit("Save") and expiration() == {"Days": 3}


def test_the_panel_of_versions_agrees_with_the_rules(a, page):
    def is_warned():
        return "has replaced the rule" in cli(a, "status", check=False).stdout

    s3 = a.s3()
    s3.create_bucket(Bucket="kept")
    set_rules(s3, "kept", {"ID": "tmp", "Status": "Enabled", "Filter": {"Prefix": "tmp/"},
                           "NoncurrentVersionExpiration": {"NoncurrentDays": 1}})
    cli(a, "bucket", "set", "kept", "--keep-versions", "7d")
    page.go("buckets", "kept")
    page.sees("keys that start with tmp/: delete old versions after 1 day", "#versions")
    look(page, "versions-with-rule", 1500)

    page.click("Edit the rule keep-versions")
    page.fill(days="14")
    assert not page.submit("Save")
    page.sees("stay for 14 days", "#versions")
    assert not is_warned()

    page.click("Remove the rule keep-versions")
    assert not page.submit("Remove")
    page.sees("until they are purged", "#versions")
    assert not is_warned() and [rule["ID"] for rule in s3.get_bucket_lifecycle_configuration(Bucket="kept")["Rules"]] == ["tmp"]


def test_the_policy_editor_starts_with_the_focus_in_an_example(a, page):
    s3 = a.s3()
    s3.create_bucket(Bucket="fresh")
    page.go("buckets", "fresh")
    page.click("Edit policy")
    page.sees("Edit the policy", "dialog")
    assert "arn:aws:s3:::fresh/*" in page.evaluate("document.activeElement.value")
    look(page, "policy-example")
    assert "no access key has the id" in page.submit("Save")

    page.fill(policy=public_policy("fresh").replace("fresh/*", "fresh"))
    page.click("Save")
    page.sees("arn:aws:s3:::fresh", "#access pre")
    assert marks(page) == [] and "PUBLIC" not in page.text("#access")


@pytest.mark.parametrize("statement", [
    deny("*", "*", "shut", "shut/*", Bool={"aws:SecureTransport": "false"}),
    deny("*", "DeleteBucket PutBucketPolicy DeleteBucketPolicy", "shut")], ids=["https", "keep"])
def test_the_root_session_corrects_a_policy_that_denies_it(a, page, statement):
    s3 = a.s3()
    s3.create_bucket(Bucket="shut")
    page.go("buckets", "shut")
    for policy in [document(statement), document(statement | {"Sid": "changed"}), ""]:
        page.click("Edit policy")
        page.fill(policy=policy)
        assert not page.submit("Save")
        if policy:
            page.sees(policy, "#access pre")
            look(page, "policy-denying", 1500)
    assert outcome(s3.get_bucket_policy, Bucket="shut") == "NoSuchBucketPolicy"
    s3.delete_bucket(Bucket="shut")
