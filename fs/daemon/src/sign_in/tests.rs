//! The rules and the claims. `tests/e2e/security/test_sign_in.py` covers signatures and providers.

use super::*;
use serde_json::{Value, json};

const PROVIDER: &str = "[provider.p]\nissuer = 'https://id.example'\naudience = 'holdfast'\n";

fn rules(role: &str) -> Rules {
    Rules::parse(&format!("{PROVIDER}[role.r]\nprovider = 'p'\nkey = 'K'\n{role}"), Path::new("/etc/oidc.toml")).unwrap()
}

fn claims(json: Value) -> Claims {
    Claims::new(json.as_object().unwrap().clone())
}

#[test]
fn every_entry_must_equal_the_claim_or_one_of_its_elements() {
    let token = claims(json!({ "sub": "ns:app", "groups": ["a", "b"], "realm": { "roles": ["ops"] }, "level": 3, "email": "a@b" }));
    let admits = |wanted: &str| rules(&format!("match = {{ {wanted} }}")).roles["r"].admits(&token).is_ok();
    assert!(["groups = 'b'", "sub = 'ns:*', level = 3", "'/realm/roles' = 'ops'", "sub = '*'"].into_iter().all(admits));
    assert!(!["groups = 'c'", "sub = 'ns'", "sub = '*:app'", "groups = 'a', level = 4", "realm = '*'", "no = '*'"].into_iter().any(admits));
    assert!(!["email = 'a@b'", "'/email' = 'a@b'"].into_iter().any(admits));
}

#[test]
fn userinfo_overrides_nothing_and_verifies_only_its_own_address() {
    let completed = |token: Value, info: Value| {
        let mut claims = claims(token);
        claims.complete(info).and_then(|()| claims.user("email"))
    };
    let info = json!({ "sub": "s", "email": "a@b", "email_verified": true });
    assert_eq!(completed(json!({ "sub": "s" }), info.clone()).as_deref(), Ok("a@b"));
    assert!(completed(json!({ "sub": "other" }), info.clone()).is_err());
    assert!(completed(json!({ "sub": "s", "email": "boss@b" }), info).is_err());
    assert!(completed(json!({ "sub": "s", "email_verified": true }), json!({ "sub": "s", "email": "boss@b" })).is_err());
}

#[test]
fn the_hash_follows_the_meaning_of_a_role_and_not_its_spelling() {
    let digest = |role: &str| rules(role).digest();
    assert_eq!(digest("match = { a = 'b' }"), digest("max-session = '60 min' # comment\r\n[role.r.match]\r\na = \"b\""));
    for other in ["match = { a = 'c' }", "match = { a = 'b' }\nadmin = 'full'", "match = { a = 'b' }\nmax-session = '2h'"] {
        assert_ne!(digest("match = { a = 'b' }"), digest(other));
    }
}
