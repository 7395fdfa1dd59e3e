//! Rules by the names of their resources, and roles by the names of their members.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::net::IpAddr;

use ring::digest::{SHA256, digest};

use crate::principal::OIDC_GROUP;
use crate::role::BLOCKED;
use crate::{Need, Pattern, Principal, ResourceKind, Role, Rule};

/// The rules of one policy or role.
#[derive(Debug, Default)]
pub(crate) struct Rules {
    pub subjects: Vec<Rule>,
    admin: ByName,
    cluster: ByName,
    namespace: ByName,
    topic: ByName,
    group: ByName,
    transactional_id: ByName,
    everything: Option<Rule>,
}

/// Those for one type of resource.
#[derive(Debug, Default)]
struct ByName {
    literal: HashMap<String, Rule>,
    prefixed: HashMap<String, Rule>,
    /// Of the prefixes, in bytes; the longest first.
    lengths: BTreeSet<Reverse<usize>>,
    any: Option<Rule>,
}

impl Rules {
    pub fn new(rules: &[Rule]) -> Self {
        let mut all = Self::default();
        for rule in rules.iter().cloned() {
            let Some(kind) = rule.resource.kind else {
                all.everything = Some(rule);
                continue;
            };
            let of_kind = match kind {
                ResourceKind::Cluster => &mut all.cluster,
                ResourceKind::Namespace => &mut all.namespace,
                ResourceKind::Topic => &mut all.topic,
                ResourceKind::Group => &mut all.group,
                ResourceKind::TransactionalId => &mut all.transactional_id,
                ResourceKind::Admin => &mut all.admin,
                ResourceKind::Subject => {
                    all.subjects.push(rule);
                    continue;
                }
            };
            match rule.resource.pattern.clone() {
                Pattern::Literal(name) => drop(of_kind.literal.insert(name, rule)),
                Pattern::Prefix(prefix) => {
                    of_kind.lengths.insert(Reverse(prefix.len()));
                    of_kind.prefixed.insert(prefix, rule);
                }
                Pattern::Any => of_kind.any = Some(rule),
            }
        }
        all
    }

    /// A rule for an area of the cluster comes before those for the whole of it.
    pub fn first(&self, need: &Need<'_>, from: Option<IpAddr>) -> Option<&Rule> {
        let of_kind = match need.kind {
            ResourceKind::Cluster => &self.cluster,
            ResourceKind::Namespace => &self.namespace,
            ResourceKind::Topic => &self.topic,
            ResourceKind::Group => &self.group,
            ResourceKind::TransactionalId => &self.transactional_id,
            ResourceKind::Admin => &self.admin,
            ResourceKind::Subject => return None,
        };
        let of_area = need.area.into_iter().flat_map(|area| self.admin.matching(Some(area.as_str())));
        let mut rules = of_area.chain(of_kind.matching(need.name)).chain(&self.everything);
        rules.find(|rule| rule.fits(need.actions, from))
    }
}

impl ByName {
    fn matching<'u>(&'u self, name: Option<&str>) -> impl Iterator<Item = &'u Rule> {
        let literal = name.and_then(|name| self.literal.get(name));
        let prefixed = self.lengths.iter().filter_map(move |Reverse(length)| {
            // A prefix that ends within a character is none of this name.
            name.and_then(|name| name.get(..*length)).and_then(|prefix| self.prefixed.get(prefix))
        });
        literal.into_iter().chain(prefixed).chain(&self.any)
    }
}

/// All roles that have members, by member.
#[derive(Debug, Default)]
pub(crate) struct Roles {
    pub all: Vec<(String, Rules)>,
    /// Positions in `all`.
    literal: HashMap<String, Vec<usize>>,
    prefixed: HashMap<String, Vec<usize>>,
    /// Of the prefixes, in bytes.
    lengths: BTreeSet<usize>,
    /// A digest of the OIDC groups that a role blocks or denies something, if there are any.
    pub group_restrictions: Option<String>,
}

impl Roles {
    pub fn new<'r>(roles: impl IntoIterator<Item = &'r Role>) -> Self {
        let (mut index, mut restricted) = (Self::default(), BTreeSet::new());
        for role in roles.into_iter().filter(|role| !role.members.is_empty()) {
            if role.name == BLOCKED || role.rules.iter().any(|rule| !rule.allows) {
                restricted
                    .extend(role.members.iter().map(String::as_str).filter(|of| of.starts_with(OIDC_GROUP)));
            }
            for member in &role.members {
                let prefix = member.strip_suffix('*');
                index.lengths.extend(prefix.map(str::len));
                let by_name = if prefix.is_some() { &mut index.prefixed } else { &mut index.literal };
                by_name.entry(prefix.unwrap_or(member).to_owned()).or_default().push(index.all.len());
            }
            index.all.push((role.name.clone(), Rules::new(&role.effective_rules())));
        }
        index.group_restrictions = (!restricted.is_empty()).then(|| {
            let digest = digest(&SHA256, Vec::from_iter(restricted).join("\n").as_bytes());
            digest.as_ref()[..8].iter().fold(0_u64, |number, byte| number << 8 | u64::from(*byte)).to_string()
        });
        index
    }

    /// A role is repeated if several of its members match.
    pub fn of<'u>(&'u self, principal: Principal<'_>) -> impl Iterator<Item = (&'u str, &'u Rules)> {
        let positions = principal.names().flat_map(move |name| {
            let prefixed =
                self.lengths.iter().filter_map(move |length| self.prefixed.get(name.get(..*length)?));
            self.literal.get(name).into_iter().chain(prefixed).flatten()
        });
        positions.map(|at| (self.all[*at].0.as_str(), &self.all[*at].1))
    }
}
