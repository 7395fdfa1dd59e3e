//! The keys and the beginning of a body in a row of a list.

use ledgermq_admin::json_text::{begins_like_json, readable};
use ledgermq_admin::{ListedMessage, Preview, RowOwner};
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin::{Excerpt, QueriedMessage};
use maud::{Markup, html};

use crate::body::{Body, PREVIEW_BYTES};
use crate::page::Page;
use crate::widgets::chips;

/// The body of each message, decoded as on its own page.
pub async fn bodies(page: &Page, messages: &[QueriedMessage]) -> Vec<Markup> {
    let previews = async { page.admin.cluster()?.preview_bodies(messages).await }.await;
    let previews = previews.unwrap_or_else(|error| {
        vec![Preview { problem: error.message, ..Preview::default() }; messages.len()]
    });
    messages.iter().zip(&previews).map(|(message, preview)| body(page, message, preview)).collect()
}

fn body(page: &Page, message: &QueriedMessage, preview: &Preview) -> Markup {
    let body = match preview.json.as_str() {
        "" => Body::of(message, PREVIEW_BYTES),
        json => Body::of_json(json, PREVIEW_BYTES),
    };
    let problem = Some(&preview.problem).filter(|problem| !problem.is_empty());
    html! {
        @if let Some(text) = body.text() {
            @let text = if begins_like_json(text) { readable(text) } else { text.into() };
            span.mono.clip.preview title=(text) { (text) }
            @if problem.is_some() && !preview.json.is_empty() { " " span.muted title=[problem] { (page.t("Decoded in part", "仅部分解码")) } }
        } @else if problem.is_some() { span.muted title=[problem] { (page.t("Not decoded", "无法解码")) } }
        @else { span.muted { (page.t("Binary", "二进制")) } }
    }
}

/// A line with the keys and the body for each row of a list whose call returns no bodies. It is empty if the row has
/// no message, or if the user may not read it.
pub async fn lines(page: &Page, rows: &[Option<ListedMessage<'_>>]) -> Vec<Markup> {
    let may_read = |row: &ListedMessage<'_>| {
        page.may(match row.owner {
            RowOwner::Topic(name) => Intent::BrowseTopic(name),
            RowOwner::ConsumerGroup(name) => Intent::BrowseGroup(name),
        })
    };
    let (indexes, wanted): (Vec<usize>, Vec<_>) =
        rows.iter().enumerate().filter_map(|(index, row)| Some((index, row.filter(may_read)?))).unzip();
    let results = match page.admin.cluster() {
        Ok(cluster) => cluster.read_body_starts(&wanted).await,
        Err(error) => vec![Err(error); wanted.len()],
    };
    let (mut lines, mut found, mut messages) = (vec![html! {}; rows.len()], Vec::new(), Vec::new());
    for (index, result) in indexes.into_iter().zip(results) {
        match result {
            Ok(Some(message)) => {
                found.push(index);
                messages.push(message);
            }
            Ok(None) => {}
            Err(error) => {
                let text = page.t("The keys and the body could not be read", "无法读取 Key 和消息体");
                lines[index] = html! { div.content.muted title=(error.message) { (text) } };
            }
        }
    }
    let bodies = bodies(page, &messages).await;
    for ((index, message), body) in found.into_iter().zip(&messages).zip(bodies) {
        lines[index] = html! { div.content { (chips(&message.keys)) (body) } };
    }
    lines
}

pub fn excerpt(excerpt: &Excerpt) -> Markup {
    html! { div.mono.excerpt { (excerpt.before) mark { (excerpt.matched) } (excerpt.after) } }
}
