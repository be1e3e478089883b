"""A bucket's marks and rules in the console, and the forms for its policy and its lifecycle rules."""
import json
import pwd

import pytest

from support.bucket_rules import create_with_all_rules, public_policy, set_rules
from support.console_page import Page, console_url, link
from support.loopback import Site, cli
from support.s3.access import outcome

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
    cells = page.evaluate("[...document.querySelectorAll('td')].map((node) => node.textContent)")
    assert {f"User 1 ({known.pw_name})", "User 987654"} <= set(cells), json.dumps(cells)
