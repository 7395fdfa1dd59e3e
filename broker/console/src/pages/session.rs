//! Signing in and out, and the choice of language and theme.

use axum::http::{HeaderValue, Method, StatusCode};
use ledgermq_http::Problem;
use maud::{Markup, html};

use crate::forms::{hidden, input};
use crate::language::Language;
use crate::layout::{failure_title, problem, root};
use crate::page::{Failure, LANGUAGE_COOKIE, Page, Reply, Result, THEME_COOKIE, theme};
use crate::params::{local_url, url};
use crate::widgets::Tone;

const PREFERENCE_LIFETIME_S: u32 = 365 * 24 * 3_600;

/// Answers a request that has no valid credential.
pub fn challenge(page: &Page, rejection: &Problem) -> Result<Reply> {
    if rejection.status != StatusCode::UNAUTHORIZED {
        return Err(rejection.clone().into());
    }
    if page.method == Method::POST {
        let detail = page.t(
            "Your session has ended, and nothing was changed. Reload the page to sign in.",
            "会话已结束，本次操作未生效。请刷新页面后重新登录。",
        );
        return Err(Failure { status: rejection.status, detail: detail.to_owned() });
    }
    Ok(Reply::Redirect(root(page) + &url("sign-in", &[("next", &page.url_with(&[]))]), None))
}

pub fn form(page: &Page) -> Result<Reply> {
    if !page.web.edge().guard().is_on() {
        return Ok(Reply::Redirect("overview".to_owned(), None));
    }
    Ok(Reply::Gate(StatusCode::OK, fields(page, html! {})))
}

fn fields(page: &Page, error: Markup) -> Markup {
    html! {
        form.stack method="post" action="sign-in" {
            div {
                h1 { (page.t("Sign in to the console", "登录控制台")) }
                p.muted { (page.t("Use the access key and secret key of a user.", "请使用用户的 AccessKey 和 SecretKey。")) }
            }
            (hidden("next", page.params.get("next")))
            (input(page.terms.user, "user").current(page).required().autocomplete("username"))
            (input(page.terms.password, "password").password("current-password"))
            (error)
            button.primary { (page.t("Sign in", "登录")) }
            @if let Some(console) = page.web.sign_on_url() {
                a.button href={ (console) (url("sign-on", &[("next", page.params.get("next"))])) } {
                    (page.t("Use single sign-on", "使用单点登录"))
                }
            }
        }
    }
}

pub async fn sign_in(page: &Page) -> Result<Reply> {
    let params = &page.params;
    match page.web.sign_in(&page.client, params.get("user"), params.get("password")).await {
        Ok(cookie) => Ok(Reply::Redirect(local_url(params.get("next")).to_owned(), Some(cookie))),
        Err(rejection) => {
            let error = if rejection.status == StatusCode::UNAUTHORIZED {
                let detail = page.t("The user or the password is wrong.", "用户名或密码错误。");
                problem(Tone::Bad, page.t("Sign-in failed", "登录失败"), detail)
            } else {
                problem(Tone::Bad, failure_title(page, rejection.status), &rejection.detail)
            };
            Ok(Reply::Gate(rejection.status, fields(page, error)))
        }
    }
}

pub async fn sign_on(page: &Page) -> Result<Reply> {
    let begun = page.web.begin_sign_on(&page.client, page.params.get("next")).await;
    Ok(match begun {
        Ok((issuer, cookie)) => Reply::Redirect(issuer, Some(cookie)),
        Err(rejection) => sign_on_failed(page, rejection.status, &rejection.detail),
    })
}

/// Where the issuer sends the browser back to.
pub async fn signed_on(page: &Page) -> Result<Reply> {
    let params = &page.params;
    if let Some(error) = params.optional("error") {
        // Anybody can write this URL, so only a code is shown.
        let code: String =
            error.chars().take_while(|c| c.is_ascii_lowercase() || *c == '_').take(40).collect();
        let detail = tr!(page, "The identity provider responded with {code}.", "身份提供方返回了 {code}。");
        return Ok(sign_on_failed(page, StatusCode::UNAUTHORIZED, &detail));
    }
    Ok(
        match page
            .web
            .finish_sign_on(&page.client, &page.sign_on, params.get("state"), params.get("code"))
            .await
        {
            Ok((next, cookie)) => Reply::SignedOn(local_url(&next).to_owned(), cookie),
            Err(rejection) => sign_on_failed(page, rejection.status, &rejection.detail),
        },
    )
}

fn sign_on_failed(page: &Page, status: StatusCode, detail: &str) -> Reply {
    Reply::Gate(
        status,
        fields(page, problem(Tone::Bad, page.t("Single sign-on failed", "单点登录失败"), detail)),
    )
}

pub fn sign_out(page: &Page) -> Result<Reply> {
    Ok(Reply::Redirect("sign-in".to_owned(), Some(page.web.sign_out(&page.client))))
}

/// The cookies have no `Path`, so they apply to the console's directory, whatever its prefix.
pub fn preferences(page: &Page) -> Result<Reply> {
    let (name, value) = match Language::parse(page.params.get("language")) {
        Some(language) => (LANGUAGE_COOKIE, language.tag()),
        None => (THEME_COOKIE, theme(page.params.get("theme")).unwrap_or("system")),
    };
    let cookie = format!("{name}={value}; Max-Age={PREFERENCE_LIFETIME_S}; SameSite=Lax; HttpOnly");
    Ok(Reply::Redirect(local_url(page.params.get("back")).to_owned(), HeaderValue::from_str(&cookie).ok()))
}
