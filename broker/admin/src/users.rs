//! Users and their ACLs, which one broker group stores ([`ledgermq_edge::policy::users`]).
//!
//! The node that receives a password encrypts it, so that no other node and no log sees it.
//!
//! Creating a user that exists with the same type and password succeeds, because it is a retry. With another type
//! or password it fails as already existing.

mod amendments;
pub(crate) mod propagation;

use bytes::Bytes;
use ledgermq_access::principal::check_principal;
use ledgermq_access::rule::parse_decision;
use ledgermq_access::{Keys, Principal, Resource, User, UserKind, UserStatus, check_name, check_secret};
use ledgermq_common::audit::{AuditEvent, fields, json};
use ledgermq_common::names::excerpt;
use ledgermq_edge::policy::users::wire::{USER_KEY, read_rule, read_user, write};
use ledgermq_edge::request::answer_by;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::change_user_request::Change;
use ledgermq_proto::admin::group_operation::Operation;

pub(crate) use self::propagation::await_propagation;
use crate::audit::{record_failure, stored_event};
use crate::{Cluster, Error, ErrorKind, Result};

/// The log entry that changes a user contains the audit event, so these steps need no [`crate::Change`].
impl Cluster {
    pub async fn change_user(&self, username: &str, step: Change) -> Result<()> {
        let request = wire::ChangeUserRequest {
            username: username.to_owned(),
            change: Some(step),
            ..Default::default()
        };
        change(self, request).await.map(drop)
    }

    /// Takes two steps. Between them the user is a normal user without rules, which may do nothing.
    pub async fn create_disabled_user(&self, username: &str, create: wire::CreateUser) -> Result<()> {
        if !create.user_type.is_empty() {
            UserKind::parse(&create.user_type)?;
        }
        if let Some(present) = stored(self, username).await? {
            let keys = self.edge().guard().keys();
            let is_retry = is_same(keys, &present, &create, Some(&create.password), UserStatus::Disabled);
            return if is_retry { Ok(()) } else { Err(exists(username)) };
        }
        let wire::CreateUser { password, user_type } = create;
        self.change_user(username, Change::Create(wire::CreateUser { password, user_type: String::new() }))
            .await?;
        let user_status = UserStatus::Disabled.as_str().to_owned();
        let disable = wire::UpdateUser { password: String::new(), user_type, user_status };
        self.change_user(username, Change::Update(disable)).await
    }

    /// The user of this name if there is one, or all users if the name is empty.
    pub async fn users(&self, username: &str) -> Result<Vec<wire::User>> {
        let (mut users, mut after) = (Vec::new(), String::new());
        loop {
            let page = match list(self, wire::ListUsersRequest { username: username.to_owned(), after }).await
            {
                Err(error) if error.kind == ErrorKind::NotFound => return Ok(users),
                page => page?,
            };
            users.extend(page.users);
            if page.next.is_empty() {
                return Ok(users);
            }
            after = page.next;
        }
    }
}

pub async fn change(
    cluster: &Cluster,
    mut request: wire::ChangeUserRequest,
) -> Result<wire::ChangeUserResponse> {
    if check_principal(&request.username).is_ok() && Principal::from(request.username.as_str()).is_external()
    {
        return Err(Error::invalid_argument(format!(
            "{} is an external principal, which has no stored user or rules; grant it a role",
            request.username
        )));
    }
    check_name(&request.username)?;
    let (password, what) = validate(&mut request)?;
    let event = attempt(&request, what, password.is_some());
    record_failure(cluster, event, store(cluster, request, password, what).await).await
}

/// The event of a change that fails.
fn attempt(request: &wire::ChangeUserRequest, what: &str, sets_password: bool) -> AuditEvent {
    let rule = |of: &wire::AclEntry| json!({ "resource": of.resource, "actions": of.actions, "source_ips": of.source_ips, "decision": of.decision });
    let parameters = match &request.change {
        Some(Change::Create(of)) => json!({ "user_type": of.user_type }),
        Some(Change::Update(of)) => {
            json!({ "user_type": of.user_type, "user_status": of.user_status, "sets_password": sets_password })
        }
        Some(Change::SetAcl(of)) => json!({ "rules": Vec::from_iter(of.entries.iter().map(rule)) }),
        Some(Change::DeleteAcl(of)) => json!({ "resources": of.resources }),
        Some(Change::Delete(_)) | None => json!({}),
    };
    AuditEvent::new(&format!("{what} user"), &format!("User:{}", request.username), fields(parameters))
}

async fn store(
    cluster: &Cluster,
    mut request: wire::ChangeUserRequest,
    password: Option<String>,
    what: &str,
) -> Result<wire::ChangeUserResponse> {
    let guard = cluster.edge().guard();
    request.sealed_password = Bytes::new();
    if let Some(password) = &password {
        check_secret(password)?;
        let sealed = guard.keys().seal(&request.username, password);
        let sealed =
            sealed.map_err(|error| Error::failed_precondition(format!("{error}: set access.key_file")))?;
        request.sealed_password = sealed.into();
    }
    let event = stored_event(cluster.context(), format!("{what} user {}", request.username));
    let command = wire::ChangeStoredUser { change: Some(request.clone()), deed: Some(event) };
    let changed: wire::ChangeUserResponse =
        match cluster.operate(&cluster.home()?, Operation::ChangeUser(command)).await {
            Err(error) if error.kind == ErrorKind::FailedPrecondition => {
                let (Some(Change::Create(create)), Some(present)) =
                    (&request.change, stored(cluster, &request.username).await?)
                else {
                    return Err(error);
                };
                let is_retry =
                    is_same(guard.keys(), &present, create, password.as_deref(), UserStatus::Enabled);
                return if is_retry {
                    Ok(wire::ChangeUserResponse::default())
                } else {
                    Err(exists(&request.username))
                };
            }
            changed => changed?,
        };
    Ok(await_propagation(cluster, changed, matches!(request.change, Some(Change::Create(_)))).await)
}

/// Lets the entries that `replaces` selects by whether they deny take the place of any Deny rule. Each gets two entries
/// before it, which widen that rule to all actions and addresses and then lift it. The change is applied as a whole.
pub fn replacing_denies(set: wire::SetAcl, replaces: impl Fn(bool) -> bool) -> wire::SetAcl {
    let selected = set.entries.iter().filter(|entry| replaces(parse_decision(&entry.decision) == Ok(false)));
    let lifts = selected.flat_map(|entry| {
        ["Deny", "Allow"].map(|decision| wire::AclEntry {
            actions: vec!["All".to_owned()],
            source_ips: Vec::new(),
            decision: decision.to_owned(),
            ..entry.clone()
        })
    });
    wire::SetAcl { entries: lifts.chain(set.entries.iter().cloned()).collect() }
}

fn exists(username: &str) -> Error {
    Error::already_exists(format!("user {username} exists"))
}

/// Validates the request and removes its password. Returns the password, and the action for the audit event.
fn validate(request: &mut wire::ChangeUserRequest) -> Result<(Option<String>, &'static str)> {
    let check_type = |text: &str| if text.is_empty() { Ok(()) } else { UserKind::parse(text).map(drop) };
    Ok(match &mut request.change {
        Some(Change::Create(create)) => {
            check_type(&create.user_type)?;
            (Some(std::mem::take(&mut create.password)), "create")
        }
        Some(Change::Update(update)) => {
            if *update == wire::UpdateUser::default() {
                return Err(Error::invalid_argument(
                    "password, user_type and user_status are empty; specify one",
                ));
            }
            check_type(&update.user_type)?;
            if !update.user_status.is_empty() {
                UserStatus::parse(&update.user_status)?;
            }
            (Some(std::mem::take(&mut update.password)).filter(|password| !password.is_empty()), "update")
        }
        Some(Change::Delete(_)) => (None, "delete"),
        Some(Change::SetAcl(set)) => {
            let rules = set.entries.iter().map(read_rule).collect::<Result<Vec<_>, _>>()?;
            let Some((first, _)) = rules.first() else {
                return Err(Error::invalid_argument("entries is empty; specify at least one rule"));
            };
            if rules.iter().any(|(policy, _)| policy != first) {
                return Err(Error::invalid_argument(
                    "policy_type differs between the entries; set each policy with its own request",
                ));
            }
            (None, "set rules of")
        }
        Some(Change::DeleteAcl(delete)) => {
            delete.resources.iter().try_for_each(|of| Resource::parse(of).map(drop))?;
            (None, "delete rules of")
        }
        None => {
            return Err(Error::invalid_argument(
                "change is missing; specify create, update, delete, set_acl or delete_acl",
            ));
        }
    })
}

fn is_same(
    keys: &Keys,
    present: &User,
    create: &wire::CreateUser,
    password: Option<&str>,
    status: UserStatus,
) -> bool {
    let kind = UserKind::parse(&create.user_type).unwrap_or(UserKind::Normal);
    let secret = keys.open(&present.name, &present.secret);
    present.kind == kind
        && present.status == status
        && secret.is_some_and(|secret| Some(secret.as_slice()) == password.map(str::as_bytes))
}

/// `only` and `after` are those of [`wire::ReadAccess`]. The call that this step belongs to has been authorized.
pub(crate) async fn read_page(cluster: &Cluster, only: &str, after: String) -> Result<wire::AccessPage> {
    let request = wire::ReadAccess { only: only.to_owned(), after, ..Default::default() };
    Ok(cluster.edge().metadata().read_access(&cluster.home()?, request, answer_by(cluster.context())).await?)
}

pub(crate) async fn read_entries(cluster: &Cluster, only: &str) -> Result<Vec<wire::AccessEntry>> {
    let (mut entries, mut after) = (Vec::new(), String::new());
    loop {
        let page = read_page(cluster, only, after).await?;
        entries.extend(page.entries);
        if page.next.is_empty() {
            return Ok(entries);
        }
        after = page.next;
    }
}

pub(crate) async fn stored(cluster: &Cluster, name: &str) -> Result<Option<User>> {
    let key = format!("{USER_KEY}{name}");
    let entries = read_entries(cluster, &key).await?;
    let Some(entry) = entries.iter().find(|entry| entry.key == key) else { return Ok(None) };
    read_user(entry).map_err(|illegal| Error::internal(illegal.to_string()))
}

pub async fn list(cluster: &Cluster, request: wire::ListUsersRequest) -> Result<wire::ListUsersResponse> {
    if !request.username.is_empty() {
        let found = stored(cluster, &request.username).await?;
        let found = found
            .ok_or_else(|| Error::not_found(format!("there is no user {}", excerpt(&request.username))))?;
        let users = vec![write(&found)];
        return Ok(wire::ListUsersResponse { users, next: String::new() });
    }
    let page = read_page(cluster, USER_KEY, format!("{USER_KEY}{}", request.after)).await?;
    let users = page.entries.into_iter().filter_map(|entry| entry.user?.user).collect();
    Ok(wire::ListUsersResponse {
        users,
        next: page.next.strip_prefix(USER_KEY).unwrap_or_default().to_owned(),
    })
}
