//! Users, their ACL rules, and a tester that names the deciding rule.

use futures_util::future::OptionFuture;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change;
use maud::{Markup, html};

use crate::forms::{Action, action, hidden, input, select};
use crate::layout::Section;
use crate::page::{Failure, Page, ROWS, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{Tone, card, chips, empty, notice, pager, pill, section, slice, table, with_code};
use crate::{format, icons};

const ACTIONS: [&str; 8] = ["Pub", "Sub", "Get", "List", "Create", "Update", "Delete", "All"];

pub async fn list(page: &Page) -> Result<Reply> {
    let request = wire::ListUsersRequest { username: String::new(), after: page.params.owned("after") };
    let list = page.admin.list_users(request).await?;
    // The service chooses the size of its pages.
    let (users, next) = match list.users.split_at_checked(ROWS as usize) {
        Some((users @ [.., last], [_, ..])) => (users, &last.username),
        _ => (&list.users[..], &list.next),
    };
    let rows = html! {
        @for user in users {
            tr {
                td { a.clip href=(url("user", &[("name", &user.username)])) { (user.username) } }
                td { (kind(page, user)) }
                td { (status(page, user)) }
                td { (chips(user.acl.iter().map(|rule| &rule.resource))) }
                td.n { (user.acl.len()) }
            }
        }
    };
    let t = page.terms;
    let columns = [
        Text(t.user),
        Text(t.kind),
        Text(t.status),
        Text(page.t("Resources", "资源")),
        Number(page.t("Rules", "规则数")),
    ];
    let guard = page.web.edge().guard();
    let label = page.t("Create user", "创建用户");
    let create = html! {
        @if guard.is_on() && page.may(Intent::AdministerAccess) {
            (action(page, "change-user", label).with("change", "create").primary(icons::PLUS).dialog(label, html! {
                (input(page.t("Name (access key)", "用户名（AccessKey）"), "name").required())
                (input(page.t("Password (secret key)", "密码（SecretKey）"), "password").password("new-password"))
                (select(t.kind, "type", "", &[("Normal", page.t("Normal: only what its rules allow", "普通用户：仅限规则允许的操作")), ("Super", page.t("Super: everything", "超级用户：允许所有操作"))]))
            }))
        }
    };
    View::new(Section::Users).actions(create).show(html! {
        @if guard.lets_everybody_in() {
            (notice(Tone::Warn, with_code(page.t(
                "This node does not enforce access control: everybody who can reach it may do everything. Set `access.mode = \"enforcing\"`.",
                "该节点未强制执行访问控制，任何能访问它的人都可以执行所有操作。请设置 `access.mode = \"enforcing\"`。",
            ))))
        }
        section.card {
            @if users.is_empty() {
                (empty(page, icons::USERS, page.t("No users", "还没有用户"), page.t(
                    "The brokers create the first administrator from `access.first_administrator_file`.",
                    "Broker 会根据 `access.first_administrator_file` 创建第一个管理员。",
                ), None))
            } @else { (table(page, &columns, rows)) }
            (pager(page, "after", next, ""))
        }
    })
}

fn kind(page: &Page, user: &wire::User) -> &'static str {
    if user.user_type == "Super" {
        page.t("Super user", "超级用户")
    } else {
        page.t("Normal user", "普通用户")
    }
}

fn status(page: &Page, user: &wire::User) -> Markup {
    if user.user_status == "enable" {
        pill(Tone::Good, page.t("Enabled", "已启用"))
    } else {
        pill(Tone::Plain, page.t("Disabled", "已禁用"))
    }
}

pub async fn show(page: &Page) -> Result<Reply> {
    let (params, name) = (&page.params, page.params.required("name")?);
    let test = params.optional("resource").map(|resource| {
        let (action, source_ip) = (params.owned("action"), params.owned("source_ip"));
        page.admin.test_acl(wire::TestAclRequest { username: name.clone(), resource, action, source_ip })
    });
    let (list, tested) = tokio::join!(
        page.admin.list_users(wire::ListUsersRequest { username: name.clone(), after: String::new() }),
        OptionFuture::from(test),
    );
    let user = list?.users.pop().ok_or_else(|| {
        Failure::not_found(tr!(page, "User {name} does not exist.", "用户 {name} 不存在。"))
    })?;
    let may_change = page.may(Intent::AdministerAccess);
    let actions = html! { @if may_change { (account_actions(page, &user)) } };
    let without_rules = if user.user_type == "Super" {
        page.t("A super user may do everything.", "超级用户可以执行所有操作。")
    } else {
        page.t(
            "Without rules, this user may do only what its roles allow.",
            "没有规则时，该用户只能执行其角色允许的操作。",
        )
    };
    let subtitle = html! { (status(page, &user)) " " (kind(page, &user)) };
    View::new(Section::Users).title(&name).subtitle(subtitle).actions(actions).show(html! {
        (card(page.t("ACL rules", "ACL 规则"), html! { @if may_change { (rule_dialog(page, &name)) } }, rules(page, &user.acl, without_rules, may_change.then_some(&name))))
        (card(page.t("Test a permission", "权限测试"), "", html! {
            div.inset.stack {
                form.filters action="user" {
                    (hidden("name", &name))
                    (input(page.t("Resource", "资源"), "resource").current(page).required().example("Topic:orders"))
                    (select(page.t("Action", "操作"), "action", params.get("action"), &ACTIONS.map(|action| (action, action))[..7]))
                    (input(page.t("Source IP", "来源 IP"), "source_ip").current(page))
                    button { (page.t("Test", "测试")) }
                }
                @if let Some(tested) = &tested {
                    (section(page, tested, |tested| {
                        let (tone, title) = if tested.allowed { (Tone::Good, page.t("Allowed", "允许")) } else { (Tone::Bad, page.t("Denied", "拒绝")) };
                        notice(tone, html! { strong { (title) } p { (tested.reason) } })
                    }))
                }
            }
        }))
    })
}

fn change_of<'a>(page: &'a Page, name: &str, change: &str, label: &'a str) -> Action<'a> {
    action(page, "change-user", label).with("name", name).with("change", change)
}

fn account_actions(page: &Page, user: &wire::User) -> Markup {
    let name = &user.username;
    let locked_out = html! { p { (page.t("Its clients and console sessions are rejected from now on.", "该用户的客户端和控制台会话将立即被拒绝。")) } };
    html! {
        (change_of(page, name, "password", page.t("Set password", "修改密码")).dialog(&tr!(page, "Set the password of {name}", "修改 {name} 的密码"), html! {
            p { (page.t("The old password and all sessions of this user stop working.", "旧密码和该用户的所有会话将立即失效。")) }
            (input(page.t("New password", "新密码"), "password").password("new-password"))
        }))
        @if user.user_status == "enable" {
            (change_of(page, name, "disable", page.t("Disable", "禁用")).dangerous().dialog(&tr!(page, "Disable {name}", "禁用 {name}"), locked_out.clone()))
        } @else {
            (change_of(page, name, "enable", page.t("Enable", "启用")).dialog(&tr!(page, "Enable {name}", "启用 {name}"), html! {}))
        }
        (change_of(page, name, "delete", page.terms.delete).dangerous().dialog(&tr!(page, "Delete {name} and its rules", "删除 {name} 及其规则"), locked_out))
    }
}

fn rule_dialog(page: &Page, name: &str) -> Markup {
    let label = page.t("Add rule", "添加规则");
    let fields = html! {
        (input(page.t("Resource", "资源"), "resource").required().example("Topic:orders")
            .hint(page.t("Topic:NAME, Group:NAME or Cluster:NAME; a name may end in *. An existing rule for it is replaced, unless that would lift a Deny that the new one does not name.", "Topic:名称、Group:名称 或 Cluster:名称，名称可以 * 结尾。同一资源的已有规则会被替换，但不会因此解除新规则未涵盖的拒绝。")))
        fieldset {
            legend { (page.terms.actions) }
            @for action in ACTIONS { label.choice { input type="checkbox" name="actions" value=(action); (action) } }
        }
        div.fields {
            (select(page.t("Decision", "决策"), "decision", "", &[("Allow", page.t("Allow", "允许")), ("Deny", page.t("Deny", "拒绝"))]))
            (input(page.t("Source IPs", "来源 IP"), "source_ips").example("10.0.0.0/8"))
        }
    };
    change_of(page, name, "set-rule", label).dialog(label, fields)
}

/// `editable` is the user whose rules these are, if the caller may change them.
pub(super) fn rules(
    page: &Page,
    acl: &[wire::AclEntry],
    without_rules: &'static str,
    editable: Option<&str>,
) -> Markup {
    if acl.is_empty() {
        return empty(page, icons::USERS, page.t("No rules", "没有规则"), without_rules, None);
    }
    let (rules, footer) = slice(page, "rules", acl);
    let rows = html! {
        @for rule in rules {
            tr {
                td { span.mono.clip title=(rule.resource) { (rule.resource) } }
                td { @for action in &rule.actions { span.chip { (action) } } }
                td { @if rule.decision == "Allow" { (pill(Tone::Good, page.t("Allow", "允许"))) } @else { (pill(Tone::Bad, page.t("Deny", "拒绝"))) } }
                td.wrap { (format::list(&rule.source_ips)) }
                td { (rule.policy_type) }
                td.n {
                    @if let Some(user) = editable {
                        (change_of(page, user, "delete-rule", page.terms.delete).dangerous().with("resource", &rule.resource)
                            .with("policy", &rule.policy_type).dialog(&tr!(page, "Delete the rule for {of}", "删除 {of} 的规则", of = rule.resource), html! {}))
                    }
                }
            }
        }
    };
    let columns = [
        Text(page.t("Resource", "资源")),
        Text(page.terms.actions),
        Text(page.t("Decision", "决策")),
        Text(page.t("Source IPs", "来源 IP")),
        Text(page.t("Policy", "策略类型")),
        Actions,
    ];
    html! { (table(page, &columns, rows)) (footer) }
}

pub async fn change(page: &Page) -> Result<Reply> {
    let (params, name) = (&page.params, page.params.required("name")?);
    let (done, change) = match params.get("change") {
        "create" => (
            "created",
            Change::Create(wire::CreateUser {
                password: params.required("password")?,
                user_type: params.owned("type"),
            }),
        ),
        "password" => (
            "saved",
            Change::Update(wire::UpdateUser { password: params.required("password")?, ..Default::default() }),
        ),
        status @ ("enable" | "disable") => (
            "saved",
            Change::Update(wire::UpdateUser { user_status: status.to_owned(), ..Default::default() }),
        ),
        "delete" => ("deleted", Change::Delete(wire::DeleteUser {})),
        "set-rule" => {
            let source_ips = params.get("source_ips").split([',', ' ']).filter(|address| !address.is_empty());
            let rule = wire::AclEntry {
                resource: params.required("resource")?.trim().to_owned(),
                actions: params.all("actions").into_iter().map(str::to_owned).collect(),
                source_ips: source_ips.map(str::to_owned).collect(),
                decision: params.required("decision")?,
                policy_type: String::new(),
            };
            ("saved", Change::SetAcl(wire::SetAcl { entries: vec![rule] }))
        }
        "delete-rule" => {
            let resources = vec![params.required("resource")?];
            ("deleted", Change::DeleteAcl(wire::DeleteAcl { policy_type: params.owned("policy"), resources }))
        }
        _ => {
            return Err(Failure::invalid(
                "change: must be create, password, enable, disable, delete, set-rule or delete-rule",
            ));
        }
    };
    let is_gone = matches!(change, Change::Delete(_));
    page.admin
        .change_user(wire::ChangeUserRequest {
            username: name.clone(),
            change: Some(change),
            ..Default::default()
        })
        .await?;
    if is_gone { Reply::done(done, "users", &[]) } else { Reply::done(done, "user", &[("name", &name)]) }
}
