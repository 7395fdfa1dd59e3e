//! Users and what they may do: 3001 to 3010.
//!
//! | | |
//! |---|---|
//! | a tool asks each broker of a cluster for the same | the first one does it, for the whole cluster; the others find it done |
//! | users are listed | without their passwords |
//! | an ACL is deleted without a resource | both policies are deleted, as in RocketMQ |
//! | a request sets both policies | all rules are validated first, and `Custom` is set before `Default` |
//! | a subject | is a user, `User:alice` |

use ledgermq_access::{PolicyKind, ResourceKind, UserStatus};
use ledgermq_admin::{Cluster, Error, ErrorKind};
use ledgermq_edge::policy::users::wire::read_rule;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change;
use ledgermq_remoting::bodies::{AclInfo, Body as _, PolicyEntry, PolicyInfo, UserInfo};
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::Frame;

use crate::refusal::Refusal;

const SUBJECT: &str = "User:";

pub async fn answer(admin: &Cluster, asked: &Frame) -> Result<Frame, Refusal> {
    // The general mapping would report a missing user as a missing topic.
    execute(admin, asked).await.map_err(|refusal| match refusal.code {
        response::TOPIC_NOT_EXIST => Refusal::new(response::MESSAGE_ILLEGAL, refusal.remark),
        _ => refusal,
    })
}

async fn execute(admin: &Cluster, asked: &Frame) -> Result<Frame, Refusal> {
    let field = |name| asked.ext.get(name).unwrap_or_default();
    let user = field("username");
    let subject = field("subject");
    let subject = subject.strip_prefix(SUBJECT).unwrap_or(subject);
    let answer = asked.answer(response::SUCCESS);
    match asked.code {
        request::AUTH_CREATE_USER => {
            let UserInfo { password, user_type, user_status, .. } = UserInfo::read(&asked.body)?;
            let create = wire::CreateUser { password, user_type };
            if user_status.is_empty()
                || UserStatus::parse(&user_status).map_err(Error::from)? == UserStatus::Enabled
            {
                admin.change_user(user, Change::Create(create)).await?;
            } else {
                admin.create_disabled_user(user, create).await?;
            }
        }
        request::AUTH_UPDATE_USER => {
            let UserInfo { password, user_type, user_status, .. } = UserInfo::read(&asked.body)?;
            let update = wire::UpdateUser { password, user_type, user_status };
            admin.change_user(user, Change::Update(update)).await?;
        }
        request::AUTH_DELETE_USER => {
            let deleted = admin.change_user(user, Change::Delete(wire::DeleteUser {})).await;
            unless_gone(deleted)?;
        }
        request::AUTH_CREATE_ACL | request::AUTH_UPDATE_ACL => {
            for set in checked_policies(AclInfo::read(&asked.body)?)? {
                let set = ledgermq_admin::replacing_denies(set, |denies| {
                    denies && asked.code == request::AUTH_UPDATE_ACL
                });
                admin.change_user(subject, Change::SetAcl(set)).await?;
            }
        }
        request::AUTH_DELETE_ACL => {
            let resources = field("resource").split(',').map(str::trim).filter(|name| !name.is_empty());
            let resources: Vec<String> = resources.map(str::to_owned).collect();
            // `Default` goes first: without the Deny rules of `Custom`, its Allow rules would decide.
            let whole = [PolicyKind::Default.as_str(), PolicyKind::Custom.as_str()];
            let policies = if resources.is_empty() { whole.to_vec() } else { vec![field("policyType")] };
            for policy in policies {
                let delete = wire::DeleteAcl { policy_type: policy.to_owned(), resources: resources.clone() };
                unless_gone(admin.change_user(subject, Change::DeleteAcl(delete)).await)?;
            }
        }
        request::AUTH_GET_USER => {
            let found = admin.users(user).await?;
            return Ok(match found.first() {
                Some(found) => answer.with_body(user_info(found).write()),
                None => answer,
            });
        }
        request::AUTH_LIST_USER => {
            let users = admin.users("").await?;
            let users = users.iter().filter(|user| user.username.contains(field("filter"))).map(user_info);
            return Ok(answer.with_body(users.collect::<Vec<_>>().write()));
        }
        request::AUTH_GET_ACL => {
            let found = admin.users(subject).await?;
            return Ok(match found.first().and_then(|user| acl_info(user, "")) {
                Some(acl) => answer.with_body(acl.write()),
                None => answer,
            });
        }
        request::AUTH_LIST_ACL => {
            let users = admin.users("").await?;
            let acls = users.iter().filter_map(|user| acl_info(user, field("resourceFilter")));
            let acls = acls.filter(|acl| acl.subject.contains(field("subjectFilter")));
            return Ok(answer.with_body(acls.collect::<Vec<_>>().write()));
        }
        _ => return Err(Refusal::unsupported(asked)),
    }
    Ok(answer)
}

/// Validates every rule before any is set. `Custom` comes first, since its Deny rules limit `Default`.
fn checked_policies(acl: AclInfo) -> Result<Vec<wire::SetAcl>, Error> {
    let mut policies = Vec::new();
    for policy in acl.policies {
        let entries: Vec<wire::AclEntry> = entries_of(policy).collect();
        let rules = entries.iter().map(read_rule).collect::<Result<Vec<_>, _>>()?;
        let (kind, _) = rules
            .first()
            .ok_or_else(|| Error::invalid_argument("entries is empty; specify at least one rule"))?;
        policies.push((*kind == PolicyKind::Default, wire::SetAcl { entries }));
    }
    policies.sort_by_key(|(is_default, _)| *is_default);
    Ok(policies.into_iter().map(|(_, set)| set).collect())
}

fn unless_gone(deleted: Result<(), Error>) -> Result<(), Error> {
    match deleted {
        Err(error) if error.kind == ErrorKind::NotFound => Ok(()),
        deleted => deleted,
    }
}

fn entries_of(policy: PolicyInfo) -> impl Iterator<Item = wire::AclEntry> {
    let PolicyInfo { policy_type, entries } = policy;
    entries.into_iter().map(move |PolicyEntry { resource, actions, source_ips, decision }| wire::AclEntry {
        policy_type: policy_type.clone(),
        resource,
        actions,
        source_ips,
        decision,
    })
}

fn user_info(user: &wire::User) -> UserInfo {
    UserInfo {
        username: user.username.clone(),
        password: String::new(),
        user_type: user.user_type.clone(),
        user_status: user.user_status.clone(),
    }
}

/// The entries for resources that the text is a part of; `None` if there are none.
fn acl_info(user: &wire::User, part: &str) -> Option<AclInfo> {
    let mut policies: Vec<PolicyInfo> = Vec::new();
    // RocketMQ's tools know no such type of resource.
    let known = user.acl.iter().filter(|entry| !entry.resource.starts_with(ResourceKind::Subject.as_str()));
    for entry in known.filter(|entry| entry.resource.contains(part)) {
        let shown = PolicyEntry {
            resource: entry.resource.clone(),
            actions: entry.actions.clone(),
            source_ips: entry.source_ips.clone(),
            decision: entry.decision.clone(),
        };
        match policies.iter_mut().find(|policy| policy.policy_type == entry.policy_type) {
            Some(policy) => policy.entries.push(shown),
            None => {
                policies.push(PolicyInfo { policy_type: entry.policy_type.clone(), entries: vec![shown] })
            }
        }
    }
    (!policies.is_empty()).then(|| AclInfo { subject: format!("{SUBJECT}{}", user.username), policies })
}
