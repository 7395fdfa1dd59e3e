//! A user to import, and the users of ACL 2.0.
//!
//! RocketMQ keeps the users of ACL 2.0 in RocksDB and returns them, with their passwords, to a super user. Its rules
//! have the same meaning as LedgerMQ's, except that its `Create` also changes what exists.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use ledgermq_access::rule::parse_decision;
use ledgermq_access::{
    Actions, Illegal, Pattern, PolicyKind, Resource, ResourceKind, Rule, Source, UserKind, UserStatus,
};
use ledgermq_proto::admin::AclEntry;
use ledgermq_remoting::bodies::{AclInfo, PolicyEntry, UserInfo};
use ledgermq_remoting::codes::request;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting_client::cluster::{Cluster, ClusterError};
use serde::de::DeserializeOwned;

use crate::plan::Omissions;

#[derive(Clone, PartialEq, Eq)]
pub struct Account {
    pub name: String,
    pub secret: String,
    pub kind: UserKind,
    pub status: UserStatus,
    pub rules: Vec<(PolicyKind, Rule)>,
}

impl fmt::Debug for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Account")
            .field("name", &self.name)
            .field("rules", &self.rules)
            .finish_non_exhaustive()
    }
}

impl Account {
    pub fn new(name: &str, secret: &str, kind: UserKind) -> Self {
        let (name, secret) = (name.to_owned(), secret.to_owned());
        Self { name, secret, kind, status: UserStatus::Enabled, rules: Vec::new() }
    }

    pub fn is_enabled(&self) -> bool {
        self.status == UserStatus::Enabled
    }

    /// The rules as the admin API takes and returns them.
    pub fn entries(&self) -> Vec<AclEntry> {
        let entry = |(policy, rule): &(PolicyKind, Rule)| AclEntry {
            policy_type: policy.as_str().to_owned(),
            resource: rule.resource.to_string(),
            actions: rule.actions.names().into_iter().map(str::to_owned).collect(),
            source_ips: rule.sources.iter().map(Source::to_string).collect(),
            decision: rule.decision().to_owned(),
        };
        self.rules.iter().map(entry).collect()
    }
}

/// Reads the users of every master in the cluster. Each broker has its own.
pub async fn read_from(cluster: &Cluster, left_out: &mut Omissions) -> Result<Vec<Account>, ClusterError> {
    let (mut accounts, brokers) = (Vec::new(), cluster.brokers().await?);
    if brokers.is_empty() {
        let reason = "no broker is registered".to_owned();
        return Err(ClusterError::Unwilling { address: "the name server".to_owned(), reason });
    }
    let mut hosts: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for broker in &brokers {
        let Some(address) = broker.broker_addrs.get(&0) else {
            let reason = "the broker has no master, so its users cannot be read".to_owned();
            return Err(ClusterError::Unwilling { address: broker.broker_name.clone(), reason });
        };
        let users = list(cluster, address, request::AUTH_LIST_USER).await?;
        let acls = list(cluster, address, request::AUTH_LIST_ACL).await?;
        for account in convert(&users, &acls, left_out) {
            hosts.entry(account.name.clone()).or_default().insert(&broker.broker_name);
            accounts.push(account);
        }
    }
    // Here a user is valid on all brokers, also for the topics of a broker that did not know it.
    accounts.retain(|account| {
        let is_everywhere = hosts.get(&account.name).is_some_and(|hosts| hosts.len() == brokers.len());
        if !is_everywhere {
            let reason =
                "the user exists on only some brokers; copy it with `mqadmin copyUser` and `copyAcl`, or \
                 create it here";
            left_out.add(format!("user {}", account.name), reason);
        }
        is_everywhere
    });
    Ok(accounts)
}

async fn list<T: DeserializeOwned>(
    cluster: &Cluster,
    address: &str,
    code: i32,
) -> Result<Vec<T>, ClusterError> {
    let body = cluster.ask_at(address, Frame::request(code, 0)).await?.body;
    if body.is_empty() {
        return Ok(Vec::new());
    }
    // The parser's message could quote a password.
    serde_json::from_slice(&body).map_err(|error| ClusterError::Unreadable {
        cluster: address.to_owned(),
        reason: format!("the list of users or ACLs is malformed at column {}", error.column()),
    })
}

fn convert(users: &[UserInfo], acls: &[AclInfo], left_out: &mut Omissions) -> Vec<Account> {
    let is_of = |acl: &AclInfo, user: &UserInfo| acl.subject.strip_prefix("User:") == Some(&user.username);
    for acl in acls.iter().filter(|acl| !users.iter().any(|user| is_of(acl, user))) {
        left_out.add(format!("ACL of {}", acl.subject), "there is no such user");
    }
    let mut accounts = Vec::new();
    for user in users {
        if user.password.is_empty() {
            left_out.add(format!("user {}", user.username), "the broker does not return its password");
            continue;
        }
        // A user is imported whole or not at all: without one Deny rule it would gain permissions.
        match account(user, acls.iter().filter(|acl| is_of(acl, user))) {
            Ok(mut account) => {
                keep_cluster_denied(&mut account, left_out);
                accounts.push(account);
            }
            Err(illegal) => left_out.add(format!("user {}", user.username), illegal.to_string()),
        }
    }
    accounts
}

fn account<'a>(user: &UserInfo, acls: impl Iterator<Item = &'a AclInfo>) -> Result<Account, Illegal> {
    let mut account = Account::new(&user.username, &user.password, UserKind::parse(&user.user_type)?);
    if !user.user_status.is_empty() {
        account.status = UserStatus::parse(&user.user_status)?;
    }
    for policy in acls.flat_map(|acl| &acl.policies) {
        let kind = PolicyKind::parse(&policy.policy_type)?;
        for PolicyEntry { resource, actions, source_ips, decision } in &policy.entries {
            let rule = Rule {
                resource: Resource::parse(resource)?,
                actions: Actions::parse(actions.iter().map(String::as_str))?,
                sources: source_ips.iter().map(|source| Source::parse(source)).collect::<Result<_, _>>()?,
                allows: parse_decision(decision)?,
                is_legacy: false,
            };
            account.rules.push((kind, rule));
        }
    }
    // Brokers may list the same rules in different orders.
    account.rules.sort_by_key(|(policy, rule)| (policy.as_str(), rule.resource.clone()));
    Ok(account)
}

/// A Deny that names the old cluster would stop matching if the new cluster has another name.
fn keep_cluster_denied(account: &mut Account, left_out: &mut Omissions) {
    let is_of_cluster = |rule: &Rule| rule.resource.kind == Some(ResourceKind::Cluster);
    let is_named_deny =
        |rule: &Rule| is_of_cluster(rule) && !rule.allows && rule.resource.pattern != Pattern::Any;
    if account.rules.iter().any(|(_, rule)| is_named_deny(rule)) {
        account.rules.retain(|(_, rule)| !is_of_cluster(rule));
        let resource = Resource { kind: Some(ResourceKind::Cluster), pattern: Pattern::Any };
        let deny =
            Rule { resource, actions: Actions::ALL, sources: Vec::new(), allows: false, is_legacy: false };
        account.rules.push((PolicyKind::Custom, deny));
        let reason =
            "a rule denies a cluster by name, so all Cluster rules are replaced by `Cluster:* All Deny`";
        left_out.add(format!("Cluster rules of user {}", account.name), reason);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// In the form in which RocketMQ 5.5.0 returns them.
    const USERS: &str = r#"[
        {"password":"alice-secret","userStatus":"disable","userType":"Normal","username":"alice"},
        {"password":"bob-secret","userStatus":"enable","userType":"Normal","username":"bob"}]"#;
    const ACLS: &str = r#"[
        {"policies":[{"entries":[{"actions":["Pub"],"decision":"Allow","resource":"Topic:o*","sourceIps":["10.0.0.0/8"]},
            {"actions":["Update"],"decision":"Deny","resource":"Cluster:old"}],"policyType":"Custom"}],"subject":"User:alice"},
        {"policies":[{"entries":[{"actions":["All"],"decision":"Allow","resource":"*"},
            {"actions":["Peek"],"decision":"Deny","resource":"Topic:salaries"}],"policyType":"Custom"}],"subject":"User:bob"}]"#;

    #[test]
    fn a_user_keeps_its_status_and_every_deny_or_is_not_imported() {
        let users: Vec<UserInfo> = serde_json::from_str(USERS).expect("users");
        let acls: Vec<AclInfo> = serde_json::from_str(ACLS).expect("ACLs");
        let mut left_out = Omissions::default();
        let accounts = convert(&users, &acls, &mut left_out);
        let [alice] = accounts.as_slice() else { panic!("{accounts:?}") };
        let rules: Vec<String> = alice.rules.iter().map(|(_, rule)| rule.to_string()).collect();
        assert_eq!(rules, ["Topic:o* Pub Allow from 10.0.0.0/8", "Cluster:* All Deny"]);
        assert_eq!(alice.status, UserStatus::Disabled);
        assert!(left_out.lines().iter().any(|line| line.starts_with("user bob: ") && line.contains("Peek")));
    }
}
