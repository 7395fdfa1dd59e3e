//! Roles with their members. Their rules are set with the command line or the HTTP API.

use ledgermq_access::role::BLOCKED;
use ledgermq_edge::policy::users::Intent;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_role_request::Change;
use maud::html;

use crate::forms::{Action, action, input};
use crate::icons;
use crate::layout::Section;
use crate::page::{Failure, Page, Reply, Result, View};
use crate::params::url;
use crate::widgets::Column::{Actions, Number, Text};
use crate::widgets::{card, chips, empty, pager, slice, table};

pub async fn list(page: &Page) -> Result<Reply> {
    let request = wire::ListRolesRequest { role: String::new(), after: page.params.owned("after") };
    let list = page.admin.list_roles(request).await?;
    let (roles, footer) = slice(page, "roles", &list.roles);
    let rows = html! {
        @for role in roles {
            tr {
                td { a.clip href=(url("role", &[("name", &role.name)])) { (role.name) } }
                td { (kind(page, role)) }
                td { (chips(role.members.iter())) }
                td.n { (role.acl.len()) }
            }
        }
    };
    let columns = [
        Text(page.t("Role", "角色")),
        Text(page.terms.kind),
        Text(page.t("Members", "成员")),
        Number(page.t("Rules", "规则数")),
    ];
    View::new(Section::Roles).show(html! {
        section.card { (table(page, &columns, rows)) (footer) (pager(page, "after", &list.next, "")) }
    })
}

fn kind(page: &Page, role: &wire::Role) -> &'static str {
    if role.built_in { page.t("Built in", "内置角色") } else { page.t("Custom", "自定义角色") }
}

fn change_of<'a>(page: &'a Page, role: &str, change: &str, label: &'a str) -> Action<'a> {
    action(page, "change-role", label).with("name", role).with("change", change)
}

pub async fn show(page: &Page) -> Result<Reply> {
    let name = page.params.required("name")?;
    let list =
        page.admin.list_roles(wire::ListRolesRequest { role: name.clone(), after: String::new() }).await;
    let role = list?.roles.pop().unwrap_or_default();
    let (may_change, label) = (page.may(Intent::AdministerAccess), page.t("Add member", "添加成员"));
    let grant = html! {
        @if may_change {
            (change_of(page, &name, "grant", label).dialog(label, html! {
                (input(page.t("Member", "成员"), "member").required().example("oidc-group:operations").hint(page.t(
                    "A user, cert:NAME, oidc:NAME or oidc-group:NAME; the last three may end in *.",
                    "用户名、cert:名称、oidc:名称 或 oidc-group:名称，后三者可以 * 结尾。",
                )))
            }))
        }
    };
    let (members, footer) = slice(page, "members", &role.members);
    let rows = html! {
        @for member in members {
            tr {
                td { span.mono.clip title=(member) { (member) } }
                td.n {
                    @if may_change {
                        (change_of(page, &name, "revoke", page.t("Remove", "移除")).dangerous().with("member", member)
                            .dialog(&tr!(page, "Remove {member} from {name}", "将 {member} 移出 {name}"), html! {}))
                    }
                }
            }
        }
    };
    let members = html! {
        @if members.is_empty() {
            (empty(page, icons::USERS, page.t("No members", "没有成员"), page.t("Nobody has this role.", "还没有人拥有该角色。"), None))
        } @else { (table(page, &[Text(page.t("Member", "成员")), Actions], rows)) (footer) }
    };
    let without_rules = if name == BLOCKED {
        page.t(
            "Its members may do nothing, whatever other roles they have.",
            "无论还拥有哪些角色，其成员都不能执行任何操作。",
        )
    } else {
        page.t("Without rules, this role allows nothing.", "没有规则时，该角色不授予任何权限。")
    };
    View::new(Section::Roles).title(&name).subtitle(html! { (kind(page, &role)) }).show(html! {
        (card(page.t("Members", "成员"), grant, members))
        (card(page.t("ACL rules", "ACL 规则"), "", super::users::rules(page, &role.acl, without_rules, None)))
    })
}

pub async fn change(page: &Page) -> Result<Reply> {
    let (params, name) = (&page.params, page.params.required("name")?);
    let member = params.required("member")?;
    let change = match params.get("change") {
        "grant" => Change::Grant(wire::RoleMembers { members: vec![member.trim().to_owned()] }),
        "revoke" => Change::Revoke(wire::RoleMembers { members: vec![member] }),
        _ => return Err(Failure::invalid("change: must be grant or revoke")),
    };
    page.admin.change_role(wire::ChangeRoleRequest { role: name.clone(), change: Some(change) }).await?;
    Reply::done("saved", "role", &[("name", &name)])
}
