//! Tokens against an issuer on loopback.

#![allow(clippy::unwrap_used, reason = "a test ends where its set-up fails")]

use std::sync::Arc;
use std::time::Duration;

use ledgermq_access::Identity;
use ledgermq_oidc::test_issuer::TestIssuer;
use ledgermq_oidc::{Issuer, OidcSection, TokenError};
use serde_json::json;
use tokio::time::Instant;

fn following(section: &OidcSection) -> Arc<Issuer> {
    section.validate().unwrap();
    let issuer = Issuer::load(section).unwrap().unwrap();
    let fresh = Arc::clone(&issuer);
    tokio::spawn(async move { fresh.keep_fresh().await });
    issuer
}

async fn verify(issuer: &Issuer, token: &str) -> Result<Identity, TokenError> {
    issuer.verify(token, Instant::now() + Duration::from_secs(30)).await
}

#[tokio::test]
async fn a_token_is_rejected_for_each_thing_that_can_be_wrong() {
    let (server, other) = (TestIssuer::start().await.unwrap(), TestIssuer::start().await.unwrap());
    let issuer = following(&OidcSection { groups_claim: "realm.roles".to_owned(), ..server.section() });
    let with = |claims| server.signed(&json!({}), &claims);
    let good = with(json!({ "aud": ["other", "ledgermq"], "realm": { "roles": ["ops", "a b"] } }));
    let identity = verify(&issuer, &good).await.unwrap();
    assert_eq!(
        (&*identity.name, identity.groups.join(",")),
        ("oidc:alice", "oidc-group:ops,oidc-group:a b".to_owned())
    );

    let signed_by = |algorithm| server.signed(&json!({ "alg": algorithm }), &json!({}));
    let (head, signature) = (good.split('.').next().unwrap(), good.rsplit('.').next().unwrap());
    let as_root = with(json!({ "sub": "root" }));
    for (token, expected) in [
        (signed_by("none"), "not signed"),
        (signed_by("HS256"), "HS256, which is not in oidc.algorithms"),
        (signed_by("ES384"), "ES384, which is not in oidc.algorithms"),
        (signed_by("RS256"), "not signed with a key of oidc.issuer"),
        (server.signed(&json!({ "crit": ["x"], "x": 1 }), &json!({})), "malformed"),
        (
            other.signed(&json!({ "jku": other.url() }), &json!({ "iss": server.url() })),
            "signature of the token is wrong",
        ),
        (
            format!("{head}.{}.{signature}", as_root.split('.').nth(1).unwrap()),
            "signature of the token is wrong",
        ),
        (with(json!({ "iss": other.url() })), "iss"),
        (with(json!({ "iss": null })), "lacks the claim iss"),
        (with(json!({ "aud": "other" })), "does not contain ledgermq"),
        (with(json!({ "aud": null })), "lacks the claim aud"),
        (with(json!({ "exp": null })), "lacks the claim exp"),
        (with(json!({ "exp": "never" })), "lacks the claim exp"),
        (with(json!({ "nbf": u32::MAX })), "not valid yet"),
        (with(json!({ "sub": null })), "oidc.name_claim"),
        (with(json!({ "sub": "a\nb" })), "control characters"),
        (with(json!({ "realm": { "roles": [7] } })), "oidc.groups_claim"),
        (with(json!({ "padding": "x".repeat(16 * 1024) })), "the limit is 16384"),
        ("ey.ey.ey".to_owned(), "malformed"),
    ] {
        let found = verify(&issuer, &token).await;
        assert!(
            matches!(&found, Err(TokenError::Invalid(why)) if why.contains(expected)),
            "{expected}: {found:?}"
        );
    }
    let expired = verify(&issuer, &server.token("alice", &[], 0)).await;
    assert_eq!(expired, Err(TokenError::Expired("oidc:alice".to_owned())));
    assert_eq!(other.key_requests(), 0, "an address in a token is never fetched");
}

#[tokio::test]
async fn keys_follow_a_rotation_and_outlast_an_outage() {
    let server = TestIssuer::start().await.unwrap();
    let (issuer, old) = (following(&server.section()), server.token("alice", &[], 600));
    verify(&issuer, &old).await.unwrap();
    server.rotate(true);
    let new = server.token("alice", &[], 600);
    verify(&issuer, &new).await.unwrap();
    verify(&issuer, &old).await.unwrap();

    server.set_down(true);
    server.rotate(false);
    let newest = server.token("bob", &[], 600);
    assert!(matches!(verify(&issuer, &newest).await, Err(TokenError::Unavailable(_))));
    assert!(issuer.warning().unwrap().contains("503"));
    verify(&issuer, &new).await.unwrap();
    server.set_down(false);
    verify(&issuer, &newest).await.unwrap();
    assert!(matches!(verify(&issuer, &new).await, Err(TokenError::Invalid(_))), "its key is withdrawn");

    let (before, mut flood) = (server.key_requests(), tokio::task::JoinSet::new());
    for id in 0..200 {
        let (issuer, token) =
            (Arc::clone(&issuer), server.signed(&json!({ "kid": format!("x{id}") }), &json!({})));
        flood.spawn(async move { verify(&issuer, &token).await.unwrap_err() });
    }
    flood.join_all().await;
    assert!(server.key_requests() - before < 20, "unknown keys share refreshes");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_check_names_the_setting_that_does_not_fit_the_issuer() {
    let server = TestIssuer::start().await.unwrap();
    let check = |section: OidcSection| Issuer::load(&section).unwrap().unwrap().check().join("; ");
    assert_eq!(check(server.section()), "");
    for (section, expected) in [
        (
            OidcSection { issuer: format!("{}/", server.url()), ..server.section() },
            "oidc.issuer must be exactly that",
        ),
        (OidcSection { issuer: format!("{}/realm", server.url()), ..server.section() }, "404"),
        (OidcSection { name_claim: "user".to_owned(), ..server.section() }, "oidc.name_claim = user"),
        (OidcSection { algorithms: vec!["RS256".to_owned()], ..server.section() }, "oidc.algorithms = RS256"),
    ] {
        let found = check(section);
        assert!(found.contains(expected), "{found}");
    }
    for (section, key) in [
        (OidcSection { issuer: "http://sso.example.com".to_owned(), ..server.section() }, "oidc.issuer"),
        (OidcSection { audience: String::new(), ..server.section() }, "oidc.audience"),
        (OidcSection { algorithms: vec!["HS256".to_owned()], ..server.section() }, "oidc.algorithms"),
        (OidcSection { client_id: "console".to_owned(), ..server.section() }, "oidc.console_url"),
    ] {
        assert_eq!(section.validate().unwrap_err().key, key);
    }
}

#[tokio::test]
async fn a_token_is_verified_once_and_not_with_keys_that_are_a_day_old() {
    let server = TestIssuer::start().await.unwrap();
    let (issuer, token) = (following(&server.section()), server.token("alice", &[], 600));
    for _ in 0..100 {
        verify(&issuer, &token).await.unwrap();
    }
    assert_eq!(issuer.verifications(), 1);
    server.set_down(true);
    let unknown_key = server.signed(&json!({ "kid": "unknown" }), &json!({}));
    verify(&issuer, &unknown_key).await.unwrap_err();
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(24 * 3_600)).await;
    tokio::time::resume();
    assert!(matches!(verify(&issuer, &token).await, Err(TokenError::Unavailable(_))));
}

#[tokio::test]
async fn a_rotated_secret_file_is_read_again() {
    let (server, files) = (TestIssuer::start().await.unwrap(), tempfile::tempdir().unwrap());
    let file = files.path().join("token");
    std::fs::write(&file, "old").unwrap();
    server.require_discovery_token("new");
    let issuer =
        following(&OidcSection { discovery_token_file: file.display().to_string(), ..server.section() });
    let token = server.token("alice", &[], 600);
    assert!(matches!(verify(&issuer, &token).await, Err(TokenError::Unavailable(_))));
    std::fs::write(&file, "new").unwrap();
    verify(&issuer, &token).await.unwrap();
}
