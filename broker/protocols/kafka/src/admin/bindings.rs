//! Kafka's ACL bindings, as the rules of users.
//!
//! In Kafka a Deny wins over every Allow. A new Deny therefore goes to the policy Custom, and a new Allow to the policy
//! Default, which is asked only where no rule of the other fits.

use std::collections::BTreeSet;

use ledgermq_access::{Actions, Pattern, PolicyKind, Resource, ResourceKind, Rule, Source, User};
use ledgermq_admin::{Error, Result, replacing_denies};
use ledgermq_common::names::excerpt;
use ledgermq_kafka::{AclCreation as Binding, DescribeAclsRequest as Filter};
use ledgermq_proto::admin::change_user_request::Change as Step;
use ledgermq_proto::admin::{AclEntry, DeleteAcl, SetAcl};

/// In a filter, for each of its numbers.
const ANY: i8 = 1;

const TOPIC: i8 = 2;
const GROUP: i8 = 3;
const CLUSTER: i8 = 4;
const TRANSACTIONAL_ID: i8 = 5;

const MATCH: i8 = 2;
const LITERAL: i8 = 3;
const PREFIXED: i8 = 4;

const DENY: i8 = 2;
const ALLOW: i8 = 3;

const ALL: i8 = 2;
const READ: i8 = 3;
const WRITE: i8 = 4;
const CREATE: i8 = 5;
const DELETE: i8 = 6;
const ALTER: i8 = 7;
const DESCRIBE: i8 = 8;
const DESCRIBE_CONFIGS: i8 = 10;
const ALTER_CONFIGS: i8 = 11;
const IDEMPOTENT_WRITE: i8 = 12;

const USER_PREFIX: &str = "User:";
const CLUSTER_NAME: &str = "kafka-cluster";
const WILDCARD: &str = "*";
const CLUSTER_AREA: &str = "cluster";

/// An operation of Kafka on a type of resource, and the action that it is.
#[derive(Clone, Copy)]
struct Operation {
    resource_type: i8,
    number: i8,
    kind: ResourceKind,
    action: Actions,
}

/// Of operations with the same action, lists show the first.
const OPERATIONS: [Operation; 22] = {
    const fn of(resource_type: i8, number: i8, kind: ResourceKind, action: Actions) -> Operation {
        Operation { resource_type, number, kind, action }
    }
    use ResourceKind::{Admin, Cluster, Group, Topic, TransactionalId};
    [
        of(TOPIC, ALL, Topic, Actions::ALL),
        of(TOPIC, READ, Topic, Actions::SUB),
        of(TOPIC, WRITE, Topic, Actions::PUB),
        of(TOPIC, CREATE, Topic, Actions::CREATE),
        of(TOPIC, DELETE, Topic, Actions::DELETE),
        of(TOPIC, ALTER, Topic, Actions::UPDATE),
        of(TOPIC, ALTER_CONFIGS, Topic, Actions::UPDATE),
        of(TOPIC, DESCRIBE, Topic, Actions::LIST),
        of(TOPIC, DESCRIBE_CONFIGS, Topic, Actions::LIST),
        of(GROUP, ALL, Group, Actions::ALL),
        of(GROUP, READ, Group, Actions::SUB),
        of(GROUP, DELETE, Group, Actions::DELETE),
        of(GROUP, DESCRIBE, Group, Actions::LIST),
        of(TRANSACTIONAL_ID, ALL, TransactionalId, Actions::ALL),
        of(TRANSACTIONAL_ID, WRITE, TransactionalId, Actions::PUB),
        of(TRANSACTIONAL_ID, DESCRIBE, TransactionalId, Actions::GET),
        of(CLUSTER, ALL, Cluster, Actions::ALL),
        of(CLUSTER, ALTER, Cluster, Actions::UPDATE),
        of(CLUSTER, DESCRIBE, Cluster, Actions::GET),
        // Idempotence needs no permission, so this action is only stored.
        of(CLUSTER, IDEMPOTENT_WRITE, Cluster, Actions::PUB),
        of(CLUSTER, ALTER_CONFIGS, Admin, Actions::UPDATE),
        of(CLUSTER, DESCRIBE_CONFIGS, Admin, Actions::GET),
    ]
};

impl Operation {
    /// The actions of which each permits it.
    fn permitted_by(self) -> Actions {
        if self.action == Actions::LIST { Actions::LIST.or(Actions::GET) } else { self.action }
    }

    fn is_listed(self) -> bool {
        self.resource_type != TOPIC || ![ALTER_CONFIGS, DESCRIBE_CONFIGS].contains(&self.number)
    }

    fn concerns(self, resource: &Resource) -> bool {
        match resource.kind {
            None => self.kind != ResourceKind::Admin,
            Some(ResourceKind::Admin) if matches!(&resource.pattern, Pattern::Literal(area) if area != CLUSTER_AREA) => {
                false
            }
            Some(kind) => kind == self.kind,
        }
    }
}

/// The rule that a binding is a part of.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Place {
    pub user: String,
    is_default: bool,
    allows: bool,
    resource: Resource,
}

/// The part: actions, from one address or from all.
pub(super) type Grant = (Actions, Option<Source>);

impl Place {
    const fn policy(&self) -> PolicyKind {
        if self.is_default { PolicyKind::Default } else { PolicyKind::Custom }
    }
}

pub(super) fn read(binding: &Binding) -> Result<(Place, Grant)> {
    let invalid = |why: &str| Err(Error::invalid_argument(why));
    let Some(user) = binding.principal.strip_prefix(USER_PREFIX).filter(|user| !user.contains(['*', ':']))
    else {
        return Err(Error::invalid_argument(format!(
            "the principal is \"{}\"; it must be User:NAME of a local user; for others, use `ledgermq admin role`",
            excerpt(&binding.principal)
        )));
    };
    let is_named =
        |of: &&Operation| (of.resource_type, of.number) == (binding.resource_type, binding.operation);
    let Some(operation) = OPERATIONS.iter().find(is_named) else {
        return invalid(
            "no permission stands for this operation on this type of resource; see docs/reference/kafka.md",
        );
    };
    let allows = match binding.permission_type {
        ALLOW => true,
        DENY if ![DESCRIBE, DESCRIBE_CONFIGS, IDEMPOTENT_WRITE].contains(&binding.operation)
            || operation.action == Actions::GET && binding.resource_type == CLUSTER =>
        {
            false
        }
        DENY => return invalid("this operation cannot be denied by itself; deny Read, Write or All"),
        _ => return invalid("the permission type must be Allow or Deny"),
    };
    let name = binding.resource_name.as_str();
    let text = match (operation.kind, binding.resource_pattern_type) {
        (ResourceKind::Cluster, LITERAL) if name == CLUSTER_NAME => WILDCARD.to_owned(),
        (ResourceKind::Admin, LITERAL) if name == CLUSTER_NAME => CLUSTER_AREA.to_owned(),
        (ResourceKind::Cluster | ResourceKind::Admin, _) => {
            return invalid("the cluster must have the literal name kafka-cluster");
        }
        (_, LITERAL) if name == WILDCARD => WILDCARD.to_owned(),
        _ if name.is_empty() || name.contains(WILDCARD) => {
            return invalid("a name must not be empty, or contain * beside other characters");
        }
        (_, LITERAL) => name.to_owned(),
        (_, PREFIXED) => format!("{name}*"),
        _ => return invalid("the pattern type must be Literal or Prefixed"),
    };
    let resource = Resource::parse(&format!("{}:{text}", operation.kind.as_str()))?;
    let source = (binding.host != WILDCARD).then(|| Source::parse(&binding.host)).transpose()?;
    Ok((Place { user: user.to_owned(), is_default: allows, allows, resource }, (operation.action, source)))
}

pub(super) fn check(filter: &Filter) -> Result<()> {
    let numbers =
        [filter.resource_type_filter, filter.pattern_type_filter, filter.operation, filter.permission_type];
    if numbers.iter().any(|number| *number < ANY) {
        return Err(Error::invalid_argument(
            "the filter has an unknown resource type, pattern type, operation or permission type",
        ));
    }
    Ok(())
}

/// The bindings of a user that match a filter. Rules for resources that Kafka lacks have none.
pub(super) fn matching(user: &User, filter: &Filter) -> Vec<(Binding, Place, Grant)> {
    let (principal, mut found) = (format!("{USER_PREFIX}{}", user.name), Vec::new());
    if filter.principal_filter.as_ref().is_some_and(|wanted| *wanted != principal) {
        return found;
    }
    let rules =
        user.custom.iter().map(|rule| (false, rule)).chain(user.default.iter().map(|rule| (true, rule)));
    for (is_default, rule) in rules {
        let is_all = rule.actions == Actions::ALL && rule.resource.kind != Some(ResourceKind::Admin);
        let operations = OPERATIONS.iter().filter(|of| {
            of.concerns(&rule.resource)
                && (of.number == ALL) == is_all
                && rule.actions.meets(of.permitted_by())
                && (of.number == filter.operation || (filter.operation == ANY && of.is_listed()))
        });
        for (operation, source) in operations.flat_map(|of| sources(rule).map(move |source| (of, source))) {
            let (resource_pattern_type, name) = match &rule.resource.pattern {
                _ if operation.resource_type == CLUSTER => (LITERAL, CLUSTER_NAME),
                Pattern::Any => (LITERAL, WILDCARD),
                Pattern::Literal(name) => (LITERAL, name.as_str()),
                Pattern::Prefix(prefix) => (PREFIXED, prefix.as_str()),
            };
            let binding = Binding {
                resource_type: operation.resource_type,
                resource_name: name.to_owned(),
                resource_pattern_type,
                principal: principal.clone(),
                host: source.map_or_else(|| WILDCARD.to_owned(), |source| source.to_string()),
                operation: operation.number,
                permission_type: if rule.allows { ALLOW } else { DENY },
            };
            if selects(filter, &binding) {
                let (user, resource) = (user.name.clone(), rule.resource.clone());
                found.push((
                    binding,
                    Place { user, is_default, allows: rule.allows, resource },
                    (operation.permitted_by(), source),
                ));
            }
        }
    }
    found
}

fn sources(rule: &Rule) -> impl Iterator<Item = Option<Source>> {
    rule.sources.iter().copied().map(Some).chain(rule.sources.is_empty().then_some(None))
}

fn selects(filter: &Filter, binding: &Binding) -> bool {
    let is = |wanted: i8, number: i8| wanted == ANY || wanted == number;
    let (name, pattern_type) = (&binding.resource_name, binding.resource_pattern_type);
    let has_name = filter.resource_name_filter.as_ref().is_none_or(|wanted| {
        match (filter.pattern_type_filter, pattern_type) {
            (MATCH, PREFIXED) => wanted.starts_with(name),
            (MATCH, _) => wanted == name || name == WILDCARD,
            _ => wanted == name,
        }
    });
    has_name
        && (filter.pattern_type_filter == MATCH || is(filter.pattern_type_filter, pattern_type))
        && is(filter.resource_type_filter, binding.resource_type)
        && is(filter.permission_type, binding.permission_type)
        && filter.host_filter.as_ref().is_none_or(|host| *host == binding.host)
}

/// The change that adds these parts to a rule, or removes them. `None` if the rule is as wanted.
pub(super) fn edit(user: &User, place: &Place, grants: &[Grant], adds: bool) -> Result<Option<Step>> {
    let (resource, name) = (&place.resource, &user.name);
    let conflict = |rule: &Rule| {
        Error::invalid_argument(format!(
            "user {name} has the rule `{rule}`, which is in the way; change it with `ledgermq admin acl`"
        ))
    };
    let present = user.rules(place.policy()).iter().find(|rule| rule.resource == *resource);
    if let Some(rule) = present.filter(|rule| rule.allows != place.allows || resource.kind.is_none()) {
        return Err(conflict(rule));
    }
    // A rule with all actions cannot tell what else was denied, so deleting `All` would lift that too.
    let is_absorbed = |rule: &&Rule| {
        grants.iter().any(|(actions, _)| (*actions == Actions::ALL) != (rule.actions == Actions::ALL))
    };
    if let Some(rule) = present.filter(is_absorbed).filter(|_| adds && !place.allows) {
        return Err(conflict(rule));
    }
    let pairs = |(actions, source): Grant| actions.each().map(move |action| (action, source));
    let before = BTreeSet::from_iter(
        present
            .into_iter()
            .flat_map(|rule| sources(rule).flat_map(move |source| pairs((rule.actions, source)))),
    );
    let given = BTreeSet::from_iter(grants.iter().copied().flat_map(pairs));
    let after = if adds { &before | &given } else { &before - &given };
    if after == before {
        return Ok(None);
    }
    let policy_type = place.policy().as_str().to_owned();
    if after.is_empty() {
        return Ok(Some(Step::DeleteAcl(DeleteAcl { policy_type, resources: vec![resource.to_string()] })));
    }
    let actions = after.iter().fold(Actions::NONE, |all, (action, _)| all.or(*action));
    let hosts = BTreeSet::from_iter(after.iter().map(|(_, source)| *source));
    if after.len() != actions.each().count() * hosts.len() || (hosts.len() > 1 && hosts.contains(&None)) {
        return Err(Error::invalid_argument(format!(
            "the operations of user {name} on {resource} would have different hosts; give all of them the same hosts in one request"
        )));
    }
    let overrides =
        |rule: &&Rule| rule.allows && rule.actions.meets(actions) && is_within(&rule.resource, resource);
    if let Some(rule) = user.custom.iter().find(overrides).filter(|_| adds && !place.allows) {
        return Err(conflict(rule));
    }
    let entry = AclEntry {
        policy_type,
        resource: resource.to_string(),
        actions: actions.names().into_iter().map(str::to_owned).collect(),
        source_ips: hosts.iter().flatten().map(Source::to_string).collect(),
        decision: if place.allows { "Allow" } else { "Deny" }.to_owned(),
    };
    Ok(Some(Step::SetAcl(replacing_denies(SetAcl { entries: vec![entry] }, |denies| denies))))
}

/// Whether a rule for `inner` takes precedence over one for `outer`.
fn is_within(inner: &Resource, outer: &Resource) -> bool {
    let is_area = (inner.kind, outer.kind) == (Some(ResourceKind::Admin), Some(ResourceKind::Cluster));
    (inner.kind == outer.kind || is_area)
        && match (&inner.pattern, &outer.pattern) {
            (_, Pattern::Any) => true,
            (Pattern::Literal(name) | Pattern::Prefix(name), Pattern::Prefix(prefix)) => {
                name.starts_with(prefix)
            }
            _ => false,
        }
}
