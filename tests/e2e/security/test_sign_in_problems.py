"""What `status` and `oidc check` say about a sign-in that cannot work, and edits of the rules during an outage."""
import shutil
from pathlib import Path

import pytest

from cluster import run, wait_for
from support import sign_in
from support.s3.access import EC_KEY, Authority, create_key, key_command, outcome
from support.servers.identity_providers import Provider, assume, role
from support.sign_in import check, load, signing_gateway, warnings

pytestmark = pytest.mark.full
provider = sign_in.provider


def test_status_names_a_role_without_a_usable_key_and_a_missing_file(work):
    authority = Authority(work)
    files = {"client-secret-file": Path(work, "oidc.secret"), "bearer-file": Path(work, "bearer"), "ca-file": authority.certificate}
    for setting in ["client-secret-file", "bearer-file"]:
        files[setting].write_text("hunter2\n")

    with Provider(authority.issue("provider")) as provider:
        section = provider.section() + f'jwks-url = "{provider.issuer}/keys"\n'
        section += "".join(f'{setting} = "{file.name}"\n' for setting, file in files.items())
        with signing_gateway(work, section) as c:
            assume(c, provider.token())
            assert warnings(c) == ""
            for setting, file in files.items():
                away = file.rename(file.with_suffix(".away"))
                wait_for("the warning", lambda setting=setting, file=file: f"cannot read {setting} {file}" in warnings(c))
                assert f"cannot read {setting}" in check(work, c.rules.read_text()).stdout
                away.rename(file)
                wait_for("its end", lambda: warnings(c) == "")

            other = create_key(c)
            load(c, section + role("staff", key=c.parent) + role("fine", key=other[0]) + role("root", key=c.keys[0]) +
                 role("typo", key=other[1]) + role("boss", admin="full"))
            key_command(c, "delete", c.parent, "--yes")
            expected = ["root names the root key", "staff names a key that does not exist", "typo names a key that does not exist"]
            wait_for("the warnings", lambda: all(f"the role {text}" in warnings(c) for text in expected))
            assert warnings(c).count("the role ") <= 3 and other[1] not in warnings(c)


def test_check_shows_the_value_that_fails_and_a_name_without_a_prefix(work, provider):
    def checked(settings="", wanted='groups = "staff"', **claims):
        text = provider.section() + settings + role("staff", wanted, key="KEY")
        result = check(work, text, "--token-file", "-", input=provider.token(**claims))
        return f"{result.returncode} {result.stdout}"

    for output, status, cause in [
        (checked(groups=["/staff"]), 1, 'does not match "staff"; it is ["/staff"]'),
        (checked(aud=["account"]), 1, 'its audience is ["account"], not "holdfast"'),
        (checked(iss=f"{provider.issuer}/"), 1, f'its issuer is "{provider.issuer}/", not "{provider.issuer}"'),
        (checked(azp="wiki"), 1, '(azp is "wiki")'),
        (checked(wanted='email = "a@b"', email="a@b"), 1, "email_verified is null"),
        (checked(cid="wiki"), 0, 'warning: a token of another client is accepted (cid is "wiki")'),
        (checked(sub="repo:org/app"), 0, "${oidc:user} allows nothing, because the user's name has a slash"),
        (checked('user-claim = "name"\n'), 0, "${oidc:user} allows nothing, because the token lacks the claim"),
    ]:
        assert output.startswith(f"{status} ") and cause in output, output
    assert "warning" not in checked() and "\x9b" not in checked(groups="\x9b2J") + checked(aud="\x9b2J")


def test_the_remedy_for_a_self_signed_certificate_is_named_and_works(work):
    certificate, key = Path(work, "own.crt"), Path(work, "own.key")
    remedy = "-addext basicConstraints=critical,CA:FALSE"
    for options, expected in [([], f"make it with `{remedy}`, and add it to ca-file"), (remedy.split(), "1 signing keys")]:
        run("openssl", "req", "-x509", "-nodes", "-newkey", *EC_KEY, "-subj", "/CN=provider", "-addext", "subjectAltName=IP:127.0.0.1",
            *options, "-out", certificate, "-keyout", key)
        with Provider((certificate, key)) as provider:
            assert expected in check(work, provider.section() + 'ca-file = "own.crt"\n', env={}).stdout


def test_signing_keys_outlast_every_edit_that_keeps_their_source(work, provider):
    shutil.copy(Authority(work).certificate, Path(work, "other.crt"))
    section = provider.section()
    with signing_gateway(work, section) as c:
        def after(text, name="company", **claims):
            load(c, text + role("staff", provider=name, key=c.parent))
            return outcome(assume, cluster=c, token=provider.token(**claims))

        def begin_outage():
            provider.replies.clear()
            assert after(section + "# repaired\n") == "ok"
            provider.replies |= dict.fromkeys(["/.well-known/openid-configuration", "/keys"], (503, ""))

        begin_outage()
        for setting in ['clients = ["cli"]', 'user-claim = "name"', 'scopes = ["groups"]', 'console-url = "http://localhost:9001"']:
            assert after(f"{section}{setting}\n") == "ok", setting
        assert after(section.replace('"holdfast"', '"files"'), aud="files") == "ok"
        assert after(provider.section("renamed"), "renamed") == "ok"
        load(c, "")
        assert after(section) == "ok"

        for changed in [f'{section}ca-file = "other.crt"\n', f'{section}jwks-url = "{provider.issuer}/keys"\n',
                        section.replace(provider.issuer, f"{provider.issuer}/")]:
            assert after(changed) == "IDPCommunicationError"
            begin_outage()
