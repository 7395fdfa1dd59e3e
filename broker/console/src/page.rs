//! One request to the console, and what a page returns for it.

use std::sync::atomic::{AtomicU32, Ordering};

use axum::body::{Body, to_bytes};
use axum::http::header::{ACCEPT_LANGUAGE, COOKIE};
use axum::http::request::Parts;
use axum::http::{HeaderValue, Method, StatusCode};
use ledgermq_common::clock::{Clock as _, SystemClock};
use ledgermq_edge::policy::users::Intent;
use ledgermq_http::{Client, Problem, SIGN_ON_COOKIE, Web};
use maud::Markup;

use crate::calls::Admin;
use crate::language::{Language, Terms};
use crate::layout::Section;
use crate::params::{Params, url};

pub const LANGUAGE_COOKIE: &str = "ledgermq_language";
pub const THEME_COOKIE: &str = "ledgermq_theme";
/// Rows of a list on one page.
pub const ROWS: u32 = 50;
/// The largest message body with every byte percent-encoded.
const FORM_BYTES_MAX: usize = 13 * 1024 * 1024;

pub struct Page {
    pub web: Web,
    pub client: Client,
    pub admin: Admin,
    pub method: Method,
    /// Without the leading slash.
    pub path: String,
    /// The query of a GET, or the form of a POST.
    pub params: Params,
    pub language: Language,
    pub terms: &'static Terms,
    /// `None` follows the operating system.
    pub theme: Option<&'static str>,
    /// The cookie of a single sign-on that has begun.
    pub sign_on: String,
    pub now_ms: u64,
    ids: AtomicU32,
}

impl Page {
    pub fn new(web: Web, client: Client, head: &Parts) -> Self {
        let accepted = head.headers.get(ACCEPT_LANGUAGE).and_then(|value| value.to_str().ok());
        let chosen = cookie(head, LANGUAGE_COOKIE).and_then(Language::parse);
        let language = chosen.unwrap_or_else(|| Language::negotiate(accepted.unwrap_or_default()));
        let path = head.uri.path();
        Self {
            admin: Admin::new(web.clone(), client.context(), head.method == Method::POST),
            web,
            client,
            method: head.method.clone(),
            path: path.strip_prefix('/').unwrap_or(path).to_owned(),
            params: Params::default(),
            language,
            terms: language.terms(),
            theme: cookie(head, THEME_COOKIE).and_then(theme),
            sign_on: cookie(head, SIGN_ON_COOKIE).unwrap_or_default().to_owned(),
            now_ms: SystemClock.now().get(),
            ids: AtomicU32::new(0),
        }
    }

    pub async fn read_params(&mut self, head: &Parts, body: Body) -> Result<()> {
        self.params = if self.method == Method::POST {
            let too_large = |_| Failure::invalid(format!("the form is larger than {FORM_BYTES_MAX} bytes"));
            Params::parse(&to_bytes(body, FORM_BYTES_MAX).await.map_err(too_large)?)?
        } else {
            Params::parse(head.uri.query().unwrap_or_default().as_bytes())?
        };
        Ok(())
    }

    /// A text in the language of this page.
    pub fn t(&self, english: &'static str, chinese: &'static str) -> &'static str {
        self.language.pick(english, chinese)
    }

    pub fn may(&self, intent: Intent<'_>) -> bool {
        self.admin.may(intent)
    }

    /// For a page that only offers an action: rejects a user who may not take it, naming the missing permission.
    pub fn require(&self, intent: Intent<'_>) -> Result<()> {
        let context = self.admin.caller().map_err(|problem| Failure::from(problem.clone()))?;
        Ok(self.web.admin().query(context, &[intent]).map(drop)?)
    }

    /// The URL of this page with some parameters replaced, and without the notice of an action.
    pub fn url_with(&self, changes: &[(&str, &str)]) -> String {
        let is_kept =
            |name: &str| !["done", "n"].contains(&name) && changes.iter().all(|(of, _)| *of != name);
        let kept = self.params.pairs().filter(|(name, _)| is_kept(name));
        let params: Vec<_> = kept.chain(changes.iter().copied()).collect();
        url(if self.path.is_empty() { "overview" } else { &self.path }, &params)
    }

    /// An element id that is unique within this page.
    pub fn next_id(&self) -> String {
        format!("e{}", self.ids.fetch_add(1, Ordering::Relaxed))
    }
}

pub fn theme(name: &str) -> Option<&'static str> {
    ["light", "dark"].into_iter().find(|theme| *theme == name)
}

fn cookie<'h>(head: &'h Parts, name: &str) -> Option<&'h str> {
    let headers = head.headers.get_all(COOKIE).into_iter().filter_map(|value| value.to_str().ok());
    headers
        .flat_map(|list| list.split(';'))
        .find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

pub type Result<T, E = Failure> = std::result::Result<T, E>;

#[derive(Debug)]
pub struct Failure {
    pub status: StatusCode,
    pub detail: String,
}

impl Failure {
    pub fn invalid(detail: impl Into<String>) -> Self {
        Self { status: StatusCode::BAD_REQUEST, detail: detail.into() }
    }

    pub fn not_found(detail: impl Into<String>) -> Self {
        Self { status: StatusCode::NOT_FOUND, detail: detail.into() }
    }
}

impl From<Problem> for Failure {
    fn from(problem: Problem) -> Self {
        Self { status: problem.status, detail: problem.detail }
    }
}

impl From<ledgermq_admin::Error> for Failure {
    fn from(error: ledgermq_admin::Error) -> Self {
        Problem::from(error).into()
    }
}

pub enum Reply {
    View(View),
    /// A page without navigation, for a user who is not signed in.
    Gate(StatusCode, Markup),
    /// To a relative URL, with a cookie to set.
    Redirect(String, Option<HeaderValue>),
    /// The same after single sign-on.
    SignedOn(String, HeaderValue),
    NoContent,
}

impl Reply {
    /// Ends an action. The page at `path` shows the notice that `layout::done` has for the code.
    pub fn done(code: &str, path: &str, params: &[(&str, &str)]) -> Result<Self> {
        Ok(Self::Redirect(url(path, &[params, &[("done", code)]].concat()), None))
    }
}

/// The content of a page.
pub struct View {
    pub section: Option<Section>,
    /// `None`: the name of the section.
    pub title: Option<String>,
    pub subtitle: Option<Markup>,
    pub actions: Markup,
    pub refresh_ms: Option<u32>,
    pub content: Markup,
}

impl View {
    pub fn new(section: Section) -> Self {
        let (actions, content) = (Markup::default(), Markup::default());
        Self { section: Some(section), title: None, subtitle: None, actions, refresh_ms: None, content }
    }

    pub fn title(self, title: impl Into<String>) -> Self {
        Self { title: Some(title.into()), ..self }
    }

    pub fn subtitle(self, subtitle: impl maud::Render) -> Self {
        Self { subtitle: Some(subtitle.render()), ..self }
    }

    pub fn actions(self, actions: Markup) -> Self {
        Self { actions, ..self }
    }

    /// The script reloads the content at this interval.
    pub fn live(self, refresh_ms: u32) -> Self {
        Self { refresh_ms: Some(refresh_ms), ..self }
    }

    /// Not for a user who may not see the content: each refresh would count as a rejected request.
    pub fn live_if(self, is_allowed: bool, refresh_ms: u32) -> Self {
        Self { refresh_ms: is_allowed.then_some(refresh_ms), ..self }
    }

    pub fn show(self, content: Markup) -> Result<Reply> {
        Ok(Reply::View(Self { content, ..self }))
    }
}
