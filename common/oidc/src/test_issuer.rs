//! An issuer on loopback for tests, which signs with ES256. Its authorization endpoint signs on without a question.

use std::collections::HashMap;
use std::sync::Arc;

use axum::extract::{Query, State};
use axum::http::{HeaderMap, StatusCode};
use axum::response::Redirect;
use axum::routing::{get, post};
use axum::{Json, Router};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD as BASE64;
use parking_lot::Mutex;
use ring::digest::{SHA256, digest};
use ring::rand::SystemRandom;
use ring::signature::{ECDSA_P256_SHA256_FIXED_SIGNING as ES256, EcdsaKeyPair, KeyPair as _};
use serde_json::{Value, json};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

use crate::OidcSection;
use crate::issuer::now_s;

pub const AUDIENCE: &str = "ledgermq";

type Parameters = HashMap<String, String>;

pub struct TestIssuer {
    shared: Arc<Shared>,
    server: JoinHandle<std::io::Result<()>>,
}

struct Shared {
    url: String,
    state: Mutex<Inner>,
}

#[derive(Default)]
struct Inner {
    /// The position is the id. The last one signs.
    keys: Vec<Option<EcdsaKeyPair>>,
    /// What is served in place of the keys.
    key_set: Option<Value>,
    /// The bearer token that a request for the keys needs.
    discovery_token: Option<String>,
    is_down: bool,
    key_requests: usize,
    /// The claims of the next sign-on.
    person: Value,
    codes: HashMap<String, Parameters>,
}

impl TestIssuer {
    pub async fn start() -> std::io::Result<Self> {
        let listener = TcpListener::bind("127.0.0.1:0").await?;
        let shared =
            Arc::new(Shared { url: format!("http://{}", listener.local_addr()?), state: Mutex::default() });
        let routes = Router::new()
            .route("/.well-known/openid-configuration", get(metadata))
            .route("/keys", get(keys))
            .route("/authorize", get(authorize))
            .route("/token", post(token))
            .with_state(Arc::clone(&shared));
        let issuer =
            Self { shared, server: tokio::spawn(async move { axum::serve(listener, routes).await }) };
        issuer.rotate(true);
        Ok(issuer)
    }

    pub fn url(&self) -> &str {
        &self.shared.url
    }

    pub fn section(&self) -> OidcSection {
        OidcSection { issuer: self.url().to_owned(), audience: AUDIENCE.to_owned(), ..OidcSection::default() }
    }

    /// Signs with a new key from now on.
    pub fn rotate(&self, keeps_old: bool) {
        let (random, keys) = (SystemRandom::new(), &mut self.shared.state.lock().keys);
        keys.iter_mut().filter(|_| !keeps_old).for_each(|key| *key = None);
        let stored = EcdsaKeyPair::generate_pkcs8(&ES256, &random).expect("random numbers");
        keys.push(EcdsaKeyPair::from_pkcs8(&ES256, stored.as_ref(), &random).ok());
    }

    /// The keys as they are published.
    pub fn key_set(&self) -> Value {
        self.shared.state.lock().published()
    }

    /// Serves this in place of the keys, until it is `None`.
    pub fn publish(&self, key_set: Option<Value>) {
        self.shared.state.lock().key_set = key_set;
    }

    pub fn require_discovery_token(&self, token: &str) {
        self.shared.state.lock().discovery_token = Some(format!("Bearer {token}"));
    }

    pub fn set_down(&self, is_down: bool) {
        self.shared.state.lock().is_down = is_down;
    }

    pub fn key_requests(&self) -> usize {
        self.shared.state.lock().key_requests
    }

    pub fn sign_on_as(&self, name: &str, groups: &[&str]) {
        self.shared.state.lock().person = json!({ "sub": name, "groups": groups });
    }

    pub fn token(&self, name: &str, groups: &[&str], lifetime_s: i64) -> String {
        self.signed(&json!({}), &json!({ "sub": name, "groups": groups, "exp": now_s() as i64 + lifetime_s }))
    }

    /// These fields replace those of a valid token; `null` removes one.
    pub fn signed(&self, header: &Value, claims: &Value) -> String {
        self.shared.signed(header, claims)
    }
}

impl Drop for TestIssuer {
    fn drop(&mut self) {
        self.server.abort();
    }
}

impl Shared {
    fn signed(&self, header: &Value, claims: &Value) -> String {
        let encode = |mut base: Value, changes: &Value| {
            let fields = base.as_object_mut().expect("an object");
            fields.extend(changes.as_object().cloned().unwrap_or_default());
            fields.retain(|_, value| !value.is_null());
            BASE64.encode(base.to_string())
        };
        let keys = &self.state.lock().keys;
        let header = encode(json!({ "alg": "ES256", "kid": (keys.len() - 1).to_string() }), header);
        let claims =
            encode(json!({ "iss": self.url, "aud": AUDIENCE, "sub": "alice", "exp": now_s() + 600 }), claims);
        let (key, message) =
            (keys.iter().flatten().next_back().expect("a key"), format!("{header}.{claims}"));
        let signature = key.sign(&SystemRandom::new(), message.as_bytes()).expect("random numbers");
        format!("{message}.{}", BASE64.encode(signature))
    }
}

async fn metadata(State(shared): State<Arc<Shared>>) -> Result<Json<Value>, StatusCode> {
    let url = &shared.url;
    let metadata = json!({
        "issuer": url, "jwks_uri": format!("{url}/keys"), "claims_supported": ["sub", "groups"],
        "authorization_endpoint": format!("{url}/authorize"), "token_endpoint": format!("{url}/token"),
    });
    if shared.state.lock().is_down { Err(StatusCode::SERVICE_UNAVAILABLE) } else { Ok(Json(metadata)) }
}

impl Inner {
    fn published(&self) -> Value {
        let keys = self.keys.iter().enumerate().filter_map(|(id, key)| {
            let (x, y) = key.as_ref()?.public_key().as_ref()[1..].split_at(32);
            Some(json!({ "kty": "EC", "crv": "P-256", "kid": id.to_string(), "x": BASE64.encode(x), "y": BASE64.encode(y) }))
        });
        self.key_set.clone().unwrap_or_else(|| json!({ "keys": Vec::from_iter(keys) }))
    }
}

async fn keys(State(shared): State<Arc<Shared>>, headers: HeaderMap) -> Result<Json<Value>, StatusCode> {
    let mut state = shared.state.lock();
    state.key_requests += 1;
    match &state.discovery_token {
        Some(token) if headers.get("authorization").is_none_or(|sent| sent != token) => {
            Err(StatusCode::FORBIDDEN)
        }
        _ => Ok(Json(state.published())),
    }
}

async fn authorize(State(shared): State<Arc<Shared>>, Query(asked): Query<Parameters>) -> Redirect {
    let code = format!("code-{}", asked["state"]);
    let back = format!("{}?code={code}&state={}", asked["redirect_uri"], asked["state"]);
    shared.state.lock().codes.insert(code, asked);
    Redirect::to(&back)
}

async fn token(State(shared): State<Arc<Shared>>, body: String) -> Result<Json<Value>, StatusCode> {
    let form: Parameters = form_urlencoded::parse(body.as_bytes()).into_owned().collect();
    let challenge = BASE64.encode(digest(&SHA256, form["code_verifier"].as_bytes()));
    let asked = shared.state.lock().codes.remove(&form["code"]);
    let asked = asked.filter(|asked| asked["code_challenge"] == challenge).ok_or(StatusCode::BAD_REQUEST)?;
    let mut claims = shared.state.lock().person.clone();
    (claims["aud"], claims["nonce"]) = (json!(asked["client_id"]), json!(asked["nonce"]));
    // As Okta does, it gives the access token another subject.
    let login = json!({ "sub": format!("{}@example.com", claims["sub"].as_str().unwrap_or_default()) });
    let [id_token, access_token] = [claims, login].map(|claims| shared.signed(&json!({}), &claims));
    Ok(Json(json!({ "id_token": id_token, "access_token": access_token })))
}
