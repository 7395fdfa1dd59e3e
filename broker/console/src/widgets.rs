//! The building blocks of pages. Their classes are defined in `assets/console.css`.

use ledgermq_proto::admin as wire;
use maud::{Markup, Render, html};

use crate::calls::cursor_text;
use crate::icons::{self, Icon};
use crate::layout::failure_title;
use crate::page::{Failure, Page, ROWS};
use crate::params::url;
use crate::{format, forms};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Tone {
    Good,
    Warn,
    Bad,
    Info,
    Plain,
}

impl Tone {
    pub fn class(self) -> &'static str {
        match self {
            Self::Good => "good",
            Self::Warn => "warn",
            Self::Bad => "bad",
            Self::Info => "info",
            Self::Plain => "plain",
        }
    }

    fn icon(self) -> Icon {
        match self {
            Self::Good => icons::CHECK,
            Self::Warn | Self::Bad => icons::ALERT,
            Self::Info | Self::Plain => icons::INFO,
        }
    }
}

pub fn pill(tone: Tone, text: &str) -> Markup {
    html! { span.pill.(tone.class()) { (text) } }
}

pub fn notice(tone: Tone, content: impl Render) -> Markup {
    html! { div.notice.(tone.class()) { (tone.icon()) div { (content) } } }
}

pub fn verdict(tone: Tone, title: &str, content: Markup) -> Markup {
    html! { div.verdict.(tone.class()) { (tone.icon()) div { h2 { (title) } (content) } } }
}

/// One figure in a `dl.tiles`.
pub fn tile(label: &str, value: impl Render, note: impl Render) -> Markup {
    html! { div.tile { dt { (label) } dd.value { (value) } dd { (note) } } }
}

pub fn card(title: &str, tools: impl Render, content: Markup) -> Markup {
    html! { section.card { header { h2 { (title) } div.row { (tools) } } (content) } }
}

/// A share between 0 and 1. The figure beside it is the accessible form.
pub fn bar(tone: Tone, share: f64) -> Markup {
    let percent = if share > 0.0 { (share * 100.0).clamp(3.0, 100.0) } else { 0.0 };
    html! { svg.bar.(tone.class()) aria-hidden="true" { rect width=(format!("{percent:.0}%")) height="6" rx="3" {} } }
}

/// At most three; the title has all.
pub fn chips<'t>(texts: impl IntoIterator<Item = &'t String>) -> Markup {
    let texts: Vec<_> = texts.into_iter().collect();
    html! {
        @for text in texts.iter().take(3) { span.chip title=(text) { (text) } }
        @if texts.len() > 3 { span.muted title=(format::list(&texts)) { "+" (texts.len() - 3) } }
    }
}

/// Text in which backticks enclose commands.
pub fn with_code(text: &str) -> Markup {
    html! { @for (index, part) in text.split('`').enumerate() { @if index % 2 == 1 { code { (part) } } @else { (part) } } }
}

pub fn copy_button(page: &Page) -> Markup {
    let label = page.t("Copy", "复制");
    html! { button.quiet type="button" data-copy title=(label) aria-label=(label) { (icons::COPY) } }
}

/// What a list shows without rows: why it is empty, and a command that fills it.
pub fn empty(page: &Page, icon: Icon, title: &str, text: &str, command: Option<&str>) -> Markup {
    html! {
        div.empty {
            (icon) strong { (title) } p { (with_code(text)) }
            @if let Some(command) = command { div.command { code { (command) } (copy_button(page)) } }
        }
    }
}

pub fn no_match(page: &Page) -> Markup {
    let text = page.t("Try a shorter or different search.", "请缩短或更换搜索内容。");
    empty(page, icons::SEARCH, page.t("Nothing matches", "没有匹配的结果"), text, None)
}

/// Renders the result of a call, or its error in the same place, so that the rest of the page remains.
pub fn section<T>(
    page: &Page,
    result: &ledgermq_admin::Result<T>,
    render: impl FnOnce(&T) -> Markup,
) -> Markup {
    result.as_ref().map_or_else(|error| failed(page, error), render)
}

pub fn failed(page: &Page, error: &ledgermq_admin::Error) -> Markup {
    let failure = Failure::from(error.clone());
    notice(Tone::Warn, html! { strong { (failure_title(page, failure.status)) } p { (failure.detail) } })
}

/// Names the broker groups whose rows are missing.
pub fn incomplete(page: &Page, unavailable: &[wire::UnavailableGroup]) -> Markup {
    html! {
        @for missing in unavailable {
            (notice(Tone::Warn, html! {
                strong { (tr!(page, "The data of broker group {name} is missing", "缺少 Broker 组 {name} 的数据", name = missing.group)) }
                p { (missing.reason) }
            }))
        }
    }
}

pub enum Column<'l> {
    Text(&'l str),
    /// Aligned right, as are its cells, which have the class `n`.
    Number(&'l str),
    /// Links to the list in the order of this value of `order`. The empty one is by name; the others descend.
    Sorted(&'l str, &'l str),
    Actions,
    /// A checkbox that selects all rows.
    SelectAll,
}

pub fn table(page: &Page, columns: &[Column<'_>], rows: Markup) -> Markup {
    let heading = |column: &Column<'_>| match *column {
        Column::Text(label) => html! { th scope="col" { (label) } },
        Column::Number(label) => html! { th.n scope="col" { (label) } },
        Column::Sorted(label, order) => {
            let direction = if order.is_empty() { "ascending" } else { "descending" };
            html! {
                th.n[!order.is_empty()] scope="col" aria-sort=[(page.params.get("order") == order).then_some(direction)] {
                    a href=(page.url_with(&[("order", order), ("after", "")])) { (label) }
                }
            }
        }
        Column::Actions => html! { th scope="col" { span.unseen { (page.terms.actions) } } },
        Column::SelectAll => {
            html! { th scope="col" { input type="checkbox" data-select-all aria-label=(page.t("Select all", "全选")); } }
        }
    };
    html! { div.scroll { table { thead { tr { @for column in columns { (heading(column)) } } } tbody { (rows) } } } }
}

/// The footer of a list whose cursor is the parameter `param`. `next` is empty on the last page.
pub fn pager(page: &Page, param: &str, next: &str, summary: &str) -> Markup {
    let is_first = page.params.get(param).is_empty();
    html! {
        @if !(is_first && next.is_empty() && summary.is_empty()) {
            footer {
                span { (summary) }
                div.row {
                    @if !is_first { a.button href=(page.url_with(&[(param, "")])) { (page.t("First page", "第一页")) } }
                    @if !next.is_empty() { a.button rel="next" href=(page.url_with(&[(param, next)])) { (page.t("Next page", "下一页")) } }
                }
            }
        }
    }
}

pub fn total(page: &Page, total: u64, is_estimate: bool) -> String {
    let (n, more) = (format::count(total), if is_estimate { "+" } else { "" });
    tr!(page, "{n}{more} in total", "共 {n}{more} 个")
}

/// One page of a list that a call returns whole, and its footer. The parameter `param` counts the rows to skip.
pub fn slice<'r, T>(page: &Page, param: &str, rows: &'r [T]) -> (&'r [T], Markup) {
    let first = page.params.get(param).parse().unwrap_or(0).min(rows.len());
    let end = rows.len().min(first + ROWS as usize);
    let next = if end < rows.len() { end.to_string() } else { String::new() };
    let summary =
        if rows.len() > ROWS as usize { total(page, rows.len() as u64, false) } else { String::new() };
    (&rows[first..end], pager(page, param, &next, &summary))
}

/// The footer of a list that each broker group continues for itself, by the parameter `from`.
pub fn group_pager(page: &Page, more: &[wire::Cursor]) -> Markup {
    let is_first = page.params.get("from").is_empty();
    html! {
        @if !is_first || !more.is_empty() {
            footer {
                span {}
                div.row {
                    @if !is_first { a.button href=(page.url_with(&[("from", "")])) { (page.t("First page", "第一页")) } }
                    @for next in more {
                        a.button rel="next" href=(page.url_with(&[("from", &cursor_text(next))])) {
                            (tr!(page, "More in {group}", "{group} 的下一页", group = next.group))
                        }
                    }
                }
            }
        }
    }
}

/// Links that differ in one parameter; each is a value and a label.
pub fn tabs(page: &Page, param: &str, current: &str, choices: &[(&str, &str)]) -> Markup {
    html! {
        div.tabs {
            @for (value, label) in choices {
                a href=(page.url_with(&[(param, value), ("after", "")])) aria-current=[(*value == current).then_some("true")] { (label) }
            }
        }
    }
}

/// For a user who may not list: a form that opens one topic or consumer group.
pub fn open_by_name(page: &Page, path: &str, param: &str, label: &str) -> Markup {
    let hint =
        page.t("You have no permission to list them. Enter a name.", "你没有列出全部的权限，请输入名称。");
    html! {
        form.card.inset.stack.narrow action=(path) {
            (forms::input(label, param).required().hint(hint))
            div.buttons { button.primary { (page.t("Open", "打开")) } }
        }
    }
}

pub fn topic_link(name: &str) -> Markup {
    html! { a.clip href=(url("topic", &[("name", name)])) title=(name) { (name) } }
}

pub fn group_link(name: &str) -> Markup {
    html! { a.clip href=(url("group", &[("name", name)])) title=(name) { (name) } }
}

/// Several messages can have one id, so `at` is `GROUP:QUEUE:OFFSET`, or `GROUP:PHYSICAL_OFFSET` for a message that is
/// in no queue. It and `consumer_group` may be empty.
pub fn message_link(topic: &str, id: &str, at: &str, consumer_group: &str) -> Markup {
    let target = url("message", &[("topic", topic), ("id", id), ("at", at), ("group", consumer_group)]);
    html! { a.mono.clip href=(target) title=(id) { (id) } }
}
