//! Whose request it is, as the clients of both protocols say it.

use std::collections::BTreeMap;

use ledgermq_access::credential::of_basic;
use ledgermq_access::signature::{grpc_header, of_grpc, of_remoting, remoting_field};
use ledgermq_access::{Claim, Credential, Denied, Keys, Password, User, UserKind, UserStatus, Users};
use proptest::prelude::*;

const SECRET: &str = "12345678";
const TIME: &str = "20261220T180000Z";

fn users(status: UserStatus) -> Users {
    let keys = Keys::parse("a key of more than thirty-two characters").expect("a key");
    let secret = keys.seal("alice", SECRET).expect("sealed");
    let (custom, default) = (Vec::new(), Vec::new());
    let alice = User { name: "alice".to_owned(), kind: UserKind::Normal, status, secret, custom, default };
    Users::new([&alice], &keys)
}

fn check(authorization: &str, time: &str) -> Result<String, Denied> {
    let claim = of_grpc(authorization, time).expect("readable").expect("somebody");
    users(UserStatus::Enabled).authenticate(&Credential::Signature(claim)).map(|user| user.to_string())
}

/// Made by `hmac.new(b"12345678", b"20261220T180000Z", "sha1")` of Python.
const DIGITS: &str = "78f9d02d73c58e86b65899a91ddd36b4859c4c90";

#[test]
fn every_sdk_is_known_by_its_own_form_of_the_header() {
    let upper = DIGITS.to_uppercase();
    for header in [
        format!("MQv2-HMAC-SHA1 Credential=alice, SignedHeaders=x-mq-date-time, Signature={upper}"),
        format!(
            "MQv2-HMAC-SHA1 Credential=alice//Rocketmq, SignedHeaders=x-mq-date-time, Signature={DIGITS}"
        ),
        format!(
            "MQv2-HMAC-SHA1 Credential=alice/cn/RocketMQ, SignedHeaders=x-mq-date-time, Signature={DIGITS}"
        ),
        grpc_header("alice", SECRET, TIME),
    ] {
        assert_eq!(check(&header, TIME).as_deref(), Ok("alice"), "{header}");
        assert_eq!(check(&header, "20261220T180001Z"), Err(Denied), "another time");
        assert_eq!(check(&header.replace("alice", "bob"), TIME), Err(Denied), "another user");
    }
    assert_eq!(check(&grpc_header("alice", "12345679", TIME), TIME), Err(Denied));
    assert_eq!(check("x Credential=alice", TIME), Err(Denied), "no signature");
}

#[test]
fn nobody_is_told_from_somebody_who_cannot_be_read() {
    for nobody in [
        "",
        "MQv2-HMAC-SHA1 Credential=, SignedHeaders=x-mq-date-time, Signature=ab",
        "x Credential=//Rocketmq",
    ] {
        assert_eq!(of_grpc(nobody, TIME), Ok(None), "{nobody}");
    }
    for header in
        ["MQv2-HMAC-SHA1", "x Credential", "x Credential=a, Signature=xy", "x Credential=a, Signature=abc"]
    {
        assert!(of_grpc(header, TIME).is_err(), "{header}");
    }
    assert!(of_grpc("x Credential=a, Signature=ab", "").is_err(), "no time");
}

#[test]
fn a_disabled_user_is_nobodys() {
    let header = grpc_header("alice", SECRET, TIME);
    let claim = of_grpc(&header, TIME).expect("readable").expect("somebody");
    assert_eq!(users(UserStatus::Disabled).authenticate(&Credential::Signature(claim)), Err(Denied));
}

#[test]
fn a_remoting_request_is_signed_as_a_whole() {
    let mut fields = BTreeMap::from([("AccessKey", "alice"), ("b", "orders"), ("topic", "")]);
    let all = |fields: &BTreeMap<&'static str, &'static str>| fields.clone().into_iter();
    let signature = remoting_field(SECRET, all(&fields), b"paid");
    let signature: &'static str = signature.leak();
    fields.insert("Signature", signature);
    let check = |fields: &BTreeMap<&'static str, &'static str>, body: &[u8], version| {
        let claim = of_remoting(all(fields), body, version).expect("readable").expect("somebody");
        users(UserStatus::Enabled).authenticate(&Credential::Signature(claim)).map(|user| user.to_string())
    };
    assert_eq!(check(&fields, b"paid", 479).as_deref(), Ok("alice"));
    assert_eq!(check(&fields, b"paid!", 479), Err(Denied));
    fields.insert("_UNIQUE_KEY_QUERY", "true");
    assert_eq!(check(&fields, b"paid", 479), Err(Denied));
    assert_eq!(check(&fields, b"paid", 399).as_deref(), Ok("alice"), "older clients set it later");
    fields.remove("_UNIQUE_KEY_QUERY");
    fields.insert("b", "others");
    assert_eq!(check(&fields, b"paid", 479), Err(Denied));
    fields.insert("AccessKey", "");
    assert_eq!(of_remoting(all(&fields), b"paid", 479), Ok(None), "the C++ core without credentials");
    assert_eq!(of_remoting([("topic", "a")].into_iter(), b"", 479), Ok(None));
}

#[test]
fn a_password_must_be_exactly_the_secret_key_of_an_enabled_user() {
    let sign_in = |status, user, password: &str| {
        users(status).authenticate(&Credential::Password(Password::new(user, password.as_bytes())))
    };
    assert_eq!(sign_in(UserStatus::Enabled, "alice", SECRET).as_deref(), Ok("alice"));
    // HMAC pads its key with zeros, so a comparison of HMAC keys would accept the last one.
    for wrong in ["", "1234567", "123456789", "12345678\0"] {
        assert_eq!(sign_in(UserStatus::Enabled, "alice", wrong), Err(Denied), "{wrong:?}");
    }
    assert_eq!(sign_in(UserStatus::Disabled, "alice", SECRET), Err(Denied));
    for password in [SECRET, "nobody"] {
        assert_eq!(sign_in(UserStatus::Enabled, "bob", password), Err(Denied));
    }
}

#[test]
fn a_basic_header_is_read_as_a_password() {
    let read = |header| of_basic(header).expect("the scheme Basic");
    // alice:12345678
    for header in ["Basic YWxpY2U6MTIzNDU2Nzg=", "basic  YWxpY2U6MTIzNDU2Nzg="] {
        let credential = read(header).expect("well-formed").expect("a user");
        assert_eq!(users(UserStatus::Enabled).authenticate(&credential).as_deref(), Ok("alice"));
        assert_eq!(format!("{credential:?}"), r#"Password(Password { user: "alice", .. })"#);
    }
    // alice:a:b
    assert_eq!(read("Basic YWxpY2U6YTpi").expect("well-formed").expect("a user").user(), "alice");
    assert!(read("Basic Og==").expect("well-formed").is_none(), "an empty user is anonymous");
    // No Base64, no colon, and a user that is not UTF-8.
    for malformed in ["Basic alice:12345678", "Basic YWxpY2U=", "Basic /zph", "Basic "] {
        assert!(read(malformed).is_err(), "{malformed}");
    }
    assert!(of_basic(&grpc_header("alice", SECRET, TIME)).is_none());
}

proptest! {
    /// Headers come from anybody.
    #[test]
    fn any_header_is_read_or_refused(header in "\\PC{0,80}", fields in "[CS]?[a-z=, /]{0,40}(Credential=a, )?Signature=[0-9a-g\u{e4}]{0,6}") {
        let _ = of_grpc(&header, TIME);
        let header = format!("x {fields}");
        if let Ok(Some(Claim { user, .. })) = of_grpc(&header, TIME) {
            prop_assert!(!user.is_empty());
        }
    }
}

/// A node of an older release takes the stored secret for the user's password.
#[test]
fn the_secret_of_a_user_without_scram_credentials_cannot_be_guessed() {
    let none = ledgermq_access::scram::Credentials::default();
    assert_ne!(none.to_secret(), none.to_secret());
}
