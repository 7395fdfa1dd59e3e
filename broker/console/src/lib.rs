//! The web console: pages that the broker renders from admin calls (ADR 0062).
//!
//! ```text
//! ledgermq-http (Host, CSRF, authentication) ─► Page ─► pages::* ─► AdminService, as the signed-in user
//!                                                          └► View ─► layout ─► HTML
//! ```
//!
//! * The console has no permissions of its own. A hidden button is a convenience; the admin service decides.
//! * A GET changes nothing. The number of calls of a page does not depend on its rows.
//! * All pages lie in one directory and all URLs are relative, so any path prefix works. Names are query
//!   parameters, because a name such as `..` cannot be a path segment.
//! * `maud` escapes every value. No module may construct `PreEscaped` from text.

#[macro_use]
mod language;

mod assets;
mod body;
mod calls;
mod chart;
mod codes;
mod format;
mod forms;
mod icons;
mod layout;
mod page;
mod pages;
mod params;
mod previews;
mod widgets;

use axum::Router;
use axum::extract::{Extension, Request, State};
use axum::response::{IntoResponse as _, Response};
use ledgermq_http::{Client, Web};

use self::page::Page;

/// Serves every path of the web port outside `/v1`.
pub fn router(web: Web) -> Router {
    Router::new().fallback(serve).with_state(web)
}

async fn serve(State(web): State<Web>, Extension(client): Extension<Client>, request: Request) -> Response {
    if let Some(asset) = assets::serve(request.uri()) {
        return asset;
    }
    let (head, body) = request.into_parts();
    let mut page = Page::new(web, client, &head);
    let outcome = match page.read_params(&head, body).await {
        Ok(()) => pages::dispatch(&page).await,
        Err(failure) => Err(failure),
    };
    let response = layout::respond(&page, outcome);
    ([("server-timing", page.admin.server_timing())], response).into_response()
}
