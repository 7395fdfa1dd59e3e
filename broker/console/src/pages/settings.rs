//! Every row of the table of topic settings, and the change of one after a preview.

use ledgermq_common::limits::MESSAGE_BODY_BYTES_MAX;
use ledgermq_common::names::excerpt;
use ledgermq_common::topic_config::{
    Effect, Kind, MAX_MESSAGE_BYTES, READ_QUEUES, RETENTION_MS, SETTINGS, Setting, WRITE_QUEUES, may_delete,
    validate,
};
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use maud::{Markup, html};

use crate::format::{self, NONE};
use crate::forms::{action, hidden, input, select};
use crate::language::Language;
use crate::layout::{Section, failure_title, problem};
use crate::page::{Failure, Page, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Text};
use crate::widgets::{Tone, card, notice, table, topic_link};

type Group = wire::topic_config_response::Group;

/// The settings of a topic in each of its broker groups.
struct Config {
    groups: Vec<Group>,
    retention: Vec<wire::RetentionPart>,
}

impl Config {
    async fn read(page: &Page, name: &str) -> Result<Self> {
        let (config, retention) = tokio::join!(
            page.admin.show_topic_config(wire::ShowTopicConfigRequest { name: name.to_owned() }),
            page.admin.show_retention(wire::ShowRetentionRequest { topic: name.to_owned() }),
        );
        Ok(Self { groups: config?.groups, retention: retention?.parts })
    }

    /// What applies in a broker group while the setting has no value.
    fn default_in(&self, page: &Page, setting: &Setting, group: &Group) -> String {
        if setting.key == RETENTION_MS.key {
            // Brokers do not report the default of a topic that overrides it.
            let part = self.retention.iter().find(|part| part.group == group.group && !part.own_retention);
            match part.map(|part| part.retention_ms) {
                Some(0) => format!("-1 = {}", page.t("forever", "永久")),
                Some(ms) => format!("{ms} = {}", format::duration(page.language, ms)),
                None => "topics.retention_s".to_owned(),
            }
        } else if [READ_QUEUES.key, WRITE_QUEUES.key].contains(&setting.key) {
            group.stored_queues.to_string()
        } else if setting.key == MAX_MESSAGE_BYTES.key {
            tr!(
                page,
                "a body of {size}",
                "可容纳 {size} 的消息体",
                size = format::bytes(MESSAGE_BODY_BYTES_MAX as u64)
            )
        } else if setting.default.is_empty() {
            page.t("empty", "空").to_owned()
        } else {
            setting.default.to_owned()
        }
    }
}

pub async fn list(page: &Page) -> Result<Reply> {
    let name = page.params.required("name")?;
    let tiering = page.admin.show_tiering(wire::ShowTieringRequest { topic: name.clone() });
    let (config, tiering) = tokio::join!(Config::read(page, &name), tiering);
    let config = config?;
    let may_update = page.may(Intent::UpdateTopic(&name));
    let columns = [
        Text(page.t("Setting", "设置项")),
        Text(page.t("Value", "值")),
        Text(page.t("Meaning", "说明")),
        Actions,
    ];
    let rows = |is_stored: bool| {
        html! {
            @for setting in SETTINGS.iter().filter(|setting| (setting.effect == Effect::Stored) == is_stored) {
                tr {
                    td.mono { (setting.key) }
                    td { (value(page, setting, &config, "", None)) }
                    td.wrap { (meaning(page.language, setting)) }
                    td { @if may_update && setting.effect != Effect::Derived {
                        div.row { a.button href=(url("setting", &[("name", &name), ("key", setting.key)])) { (page.t("Change", "修改")) } }
                    } }
                }
            }
        }
    };
    View::new(Section::Topics).title(page.t("Topic settings", "主题设置")).subtitle(topic_link(&name)).show(html! {
        // A leader of an earlier release does not know the call.
        @if let Ok(tiering) = &tiering { (tiering_facts(page, &tiering.parts)) }
        (card(page.t("Settings with an effect", "生效的设置"), "", table(page, &columns, rows(false))))
        (card(page.t("Settings that are only stored and reported", "仅保存和显示的设置"), "", table(page, &columns, rows(true))))
    })
}

fn tiering_facts(page: &Page, parts: &[wire::TieringPart]) -> Markup {
    let sum = |of: fn(&wire::TieringPart) -> u64| parts.iter().map(of).sum::<u64>();
    let (local, evicted) = (sum(|part| part.topic_local_messages), sum(|part| part.topic_evicted_messages));
    let window = parts.iter().map(|part| part.local_window.as_str()).find(|window| !window.is_empty());
    html! {
        @if window.is_some() || evicted > 0 {
            (card(page.t("Tiering", "分层存储"), "", html! { dl.facts.inset {
                dt { (page.t("Local window", "本地窗口")) } dd { (window.unwrap_or(page.t("Off", "已关闭"))) }
                dt { (page.t("Messages on local disks", "本地磁盘上的消息")) } dd { (format::count(local)) }
                dt { (page.t("Messages in the bucket", "存储桶中的消息")) }
                dd { (format::count(evicted)) span.muted { " (" (format::bytes(sum(|part| part.topic_evicted_bytes))) ")" } }
            } }))
        }
    }
}

/// The stored value, or else the `typed` one, for each broker group if they differ. `only` may name one broker group.
fn value(page: &Page, setting: &Setting, config: &Config, only: &str, typed: Option<&str>) -> Markup {
    let shown = |group: &Group| {
        // The empty value is the default.
        match typed.or(group.settings.get(setting.key).map(String::as_str)).unwrap_or_default() {
            "" => {
                html! { span.muted { span.mono { (config.default_in(page, setting, group)) } " " (page.t("(default)", "（默认）")) } }
            }
            value => html! { strong.mono.clip title=(value) { (value) } },
        }
    };
    let groups = config.groups.iter().filter(|of| only.is_empty() || of.group == only);
    let values = Vec::from_iter(groups.map(|of| (&of.group, shown(of))));
    html! {
        @if values.windows(2).all(|pair| pair[0].1.0 == pair[1].1.0) { @if let Some((_, value)) = values.first() { (value) } }
        @else { @for (group, value) in &values { div { (group) ": " (value) } } }
    }
}

pub async fn edit(page: &Page) -> Result<Reply> {
    let (name, key) = (page.params.required("name")?, page.params.get("key"));
    page.require(Intent::UpdateTopic(&name))?;
    let setting = Setting::named(key)
        .ok_or_else(|| Failure::not_found(format!("key: there is no setting \"{}\"", excerpt(key))))?;
    let config = Config::read(page, &name).await?;
    let groups = &config.groups;
    let is_preview = !page.params.get("preview").is_empty();
    let present = groups.first().and_then(|of| of.settings.get(key)).map_or("", String::as_str);
    let typed = if is_preview { page.params.get("value").trim() } else { present };
    let effect = if is_preview { effect(page, &name, setting, typed, &config).await } else { Ok(html! {}) };
    let (choices, valid) = match setting.kind {
        Kind::Choice(choices) => (choices, choices.join(" | ")),
        Kind::Number(min, i64::MAX) => {
            (&[][..], if min == i64::MIN { NONE.to_owned() } else { format!("≥ {min}") })
        }
        Kind::Number(min, max) => (&[][..], format!("{min} … {max}")),
        Kind::Limit(max) => (&[][..], format!("1 … {max} | -1")),
        Kind::Ratio => (&[][..], "0 … 1".to_owned()),
        Kind::Time => (&[][..], "now, 0 …".to_owned()),
        Kind::Text(max) => (&[][..], format!("ASCII, ≤ {max} B")),
    };
    let hint =
        tr!(page, "Valid: {valid}. Empty restores the default.", "取值范围：{valid}。留空则恢复默认值。");
    let names = groups.iter().map(|of| (of.group.as_str(), of.group.as_str()));
    let names = Vec::from_iter([("", page.t("All", "全部"))].into_iter().chain(names));
    View::new(Section::Topics).title(key).subtitle(topic_link(&name)).show(html! {
        form.card.inset.stack.narrow action="setting" {
            (hidden("name", &name)) (hidden("key", key)) (hidden("preview", "1"))
            p { (meaning(page.language, setting)) }
            div.fields {
                (input(page.t("Value", "值"), "value").value(typed).example(setting.default).hint(&hint).suggest(choices.iter().copied()))
                @if groups.len() > 1 { (select(page.terms.broker_group, "broker_group", page.params.get("broker_group"), &names)) }
            }
            div.buttons { button.primary[!is_preview] { (page.t("Preview", "预览")) } }
        }
        div.narrow { (effect.unwrap_or_else(|failure| problem(Tone::Bad, failure_title(page, failure.status), &failure.detail))) }
    })
}

async fn effect(page: &Page, name: &str, setting: &Setting, typed: &str, config: &Config) -> Result<Markup> {
    validate(setting.key, typed).map_err(Failure::invalid)?;
    let count = async |to_ms| {
        let request = wire::ShowMessageCountRequest { topic: name.to_owned(), from_ms: 0, to_ms };
        page.admin.show_message_count(request).await.map(|count| count.messages)
    };
    let retention_ms = typed.parse::<u64>().ok().filter(|_| setting.key == RETENTION_MS.key);
    let deleted = match retention_ms {
        Some(ms) => count(page.now_ms.saturating_sub(ms).max(1)).await?,
        None if may_delete(setting.key, typed) => count(0).await?,
        None => 0,
    };
    let (n, group) = (format::count(deleted), page.params.get("broker_group"));
    let content = html! {
        dl.facts {
            dt { (page.t("Now", "当前值")) } dd { (value(page, setting, config, "", None)) }
            dt { (page.t("Afterwards", "修改后")) } dd { @if !group.is_empty() { (group) ": " } (value(page, setting, config, group, Some(typed))) }
        }
        @if deleted > 0 && retention_ms.is_some() && group.is_empty() {
            (notice(Tone::Warn, tr!(page, "This deletes older messages, consumed or not: {n}.", "将删除 {n} 条更早的消息，无论是否已被消费。")))
        } @else if deleted > 0 {
            (notice(Tone::Warn, tr!(page, "This may delete messages, consumed or not: up to {n}.", "可能删除最多 {n} 条消息，无论是否已被消费。")))
        }
    };
    let confirm = action(page, "setting", page.t("Save", "保存"))
        .with("name", name)
        .with("key", setting.key)
        .with("value", typed)
        .with("broker_group", group);
    let confirm = if deleted > 0 { confirm.dangerous() } else { confirm };
    Ok(card(
        page.t("What this will do", "效果预览"),
        "",
        html! { div.inset #preview { (confirm.form(content)) } },
    ))
}

pub async fn apply(page: &Page) -> Result<Reply> {
    let name = page.params.required("name")?;
    let request = wire::ConfigureTopicRequest {
        name: name.clone(),
        groups: Vec::from_iter(page.params.optional("broker_group")),
        settings: [(page.params.required("key")?, page.params.owned("value"))].into(),
    };
    page.admin.configure_topic(request).await?;
    Reply::done("saved", "settings", &[("name", &name)])
}

fn meaning(language: Language, setting: &Setting) -> &'static str {
    language.pick(None, chinese(setting)).unwrap_or(setting.description)
}

fn chinese(setting: &Setting) -> Option<&'static str> {
    Some(match setting.key {
        _ if setting.effect == Effect::Stored => "为兼容 RocketMQ 或 Kafka 而保存，不产生效果。",
        "message.type" => {
            "主题接受的消息类型，作用于所有 Broker 组。UNSPECIFIED 等同于 NORMAL。MIXED 是接受除 LITE 外所有类型的 NORMAL 主题。"
        }
        "mixed" => "主题是否同时接受定时消息和事务消息。RocketMQ 4 生产者会开启此项。",
        "read.queues" => "读队列数，默认为全部队列。其余队列中的消息会保留，但不可见。",
        "write.queues" => "写队列数，默认为全部队列。对于顺序主题，作用于所有 Broker 组。",
        "perm" => "权限：6 可读写，4 只读，2 只写，0 禁止读写。",
        "retention.ms" => "消息的保留时长，无论是否已被消费。默认为 Broker 的 topics.retention_s。",
        "lite.topic.expiration" => "空闲的轻量主题在多少分钟后过期；0 和 -1 表示永不过期。",
        "cleanup.policy" => "消息按时间过期（delete）、保留每个 Key 的最新消息（compact），或两者兼有。",
        "delete.retention.ms" => "压实移除某个 Key 的旧消息后，其墓碑消息的保留时长。",
        "min.compaction.lag.ms" => "存储时间不足该时长的消息不参与压实。",
        "max.compaction.lag.ms" => "只要有消息等待压实超过该时长，无论队列增长多少都会压实。",
        "batch.records" => "一次发送 16 条及以上的消息时是否存为一条记录，该记录只能整体去重。",
        "max.message.bytes" => "Kafka 生产者可发送的最大批次，默认为 Broker 的上限。",
        "message.timestamp.type" => "Kafka 消费者看到的是生产者的时间戳还是 Broker 的时间戳。",
        "compression.type" => "存储 Kafka 生产者的批次时使用的压缩算法。",
        "message.timestamp.after.max.ms" => "Kafka 生产者的时间戳最多可比 Broker 时钟超前多久。",
        "message.timestamp.before.max.ms" => "Kafka 生产者的时间戳最多可比 Broker 时钟落后多久。",
        "min.cleanable.dirty.ratio" => "队列中未压实部分达到该比例后才会压实。",
        "min.insync.replicas" => "Kafka 以 acks=all 写入时必须可达的副本数。写入始终需要多数副本。",
        "retention.bytes" => {
            "队列最早的 segment.bytes 之后每积累这么多字节，就删除最早的部分；负数表示不限制。"
        }
        "retention.bytes.active" => {
            "retention.bytes 是否生效。设置 retention.bytes 时会自动开启；早期版本只保存该值。"
        }
        "retention.week" => {
            "topics.retention_s 为 72 小时时，此主题是否保留 168 小时。Kafka 客户端创建的主题会开启此项。"
        }
        "max.decompressed.message.bytes" => {
            "Kafka 生产者的压缩批次中，单条记录的 Key、值和消息头的最大总字节数。"
        }
        "segment.bytes" => "压实时每个队列最多保留这么多最新字节不处理，也是 retention.bytes 的删除步长。",
        "segment.ms" => "队列中的最新消息最多在该时长内不参与压实。",
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_setting_has_a_chinese_text() {
        for setting in SETTINGS {
            assert!(chinese(setting).is_some(), "{}", setting.key);
        }
    }
}
