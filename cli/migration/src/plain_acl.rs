//! The accounts of ACL 1.0 (`plain_acl.yml`) as users with rules. No user gets more than its account had.
//!
//! | ACL 1.0 | Here |
//! |---|---|
//! | `admin: true` without `topicPerms` and `groupPerms` | a super user |
//! | `admin: true` with them | a normal user that may also create and delete topics and groups |
//! | `defaultTopicPerm`, `defaultGroupPerm` | Allow on `Topic:*`, `Group:*` in policy Default |
//! | `orders=PUB` | Allow Pub in policy Custom, and Deny All in policy Default so that the default does not apply |
//! | address whitelists, which let a client in without a signature | nothing |

use std::collections::BTreeMap;
use std::rc::Rc;

use ledgermq_access::{Actions, Pattern, PolicyKind, Resource, ResourceKind, Rule, UserKind};
use ledgermq_common::names::RETRY_TOPIC_PREFIX;

use crate::plan::Omissions;
use crate::users::Account;
use crate::yaml::{self, Node};

/// RocketMQ rejects an account with a shorter access key or secret.
const KEY_CHARS_MIN: usize = 7;
const NO_WHITELIST: &str = "LedgerMQ has no address whitelist: give these clients a user and its secret";

type Map = BTreeMap<String, Rc<Node>>;

#[derive(Debug, Default)]
pub struct PlainAcl {
    pub accounts: Vec<Account>,
    pub left_out: Omissions,
}

impl PlainAcl {
    pub fn read(text: &str) -> Result<Self, String> {
        let (document, mut acl) = (yaml::read(text)?, Self::default());
        let top = match &*document {
            Node::Null => return Ok(acl),
            Node::Map(top) => top,
            _ => return Err("is not an ACL file: it must have `accounts:` at the start of a line".to_owned()),
        };
        for key in top.keys() {
            match key.as_str() {
                "accounts" => {}
                "globalWhiteRemoteAddresses" => {
                    for address in texts(top, key)? {
                        acl.left_out.add(format!("globalWhiteRemoteAddresses {address}"), NO_WHITELIST);
                    }
                }
                "dataVersion" => acl.left_out.add("ACL field dataVersion", crate::plan::BOOKKEEPING),
                _ => acl.left_out.add(format!("ACL field {key}"), "not a field of an ACL file"),
            }
        }
        for (number, account) in (1..).zip(list(top, "accounts")?) {
            let added = match &**account {
                Node::Map(fields) => acl.add_account(fields),
                _ => Err("it must have fields such as accessKey".to_owned()),
            };
            added.map_err(|reason| format!("account {number}: {reason}"))?;
        }
        Ok(acl)
    }

    fn add_account(&mut self, fields: &Map) -> Result<(), String> {
        let (name, secret) = (key_of(fields, "accessKey")?, key_of(fields, "secretKey")?);
        if name.chars().count() < KEY_CHARS_MIN || secret.chars().count() < KEY_CHARS_MIN {
            let reason =
                "RocketMQ rejects an ACL file whose accessKey or secretKey has fewer than 7 characters";
            self.left_out.add(format!("user {name}"), reason);
            return Ok(());
        }
        let mut named = BTreeMap::new();
        // Topics come last: RocketMQ keeps a group under the name of its retry topic.
        for (field, kind) in [("groupPerms", ResourceKind::Group), ("topicPerms", ResourceKind::Topic)] {
            for entry in texts(fields, field)? {
                let parts: Vec<&str> =
                    entry.split('=').filter(|part| !part.is_empty()).map(str::trim).collect();
                let &[resource, permission] = parts.as_slice() else {
                    return Err(format!(
                        "{field} has \"{entry}\"; write NAME=PERMISSION, such as orders=PUB"
                    ));
                };
                let key = match resource.strip_prefix(RETRY_TOPIC_PREFIX) {
                    Some(group) if kind == ResourceKind::Topic => (ResourceKind::Group, group),
                    _ => (kind, resource),
                };
                named.insert(key, self.actions(name, key.0, permission));
            }
        }
        let is_admin = text(fields, "admin")?
            .is_some_and(|admin| ["true", "yes", "on"].iter().any(|yes| admin.eq_ignore_ascii_case(yes)));
        self.list_other_fields(name, fields)?;
        if is_admin && named.is_empty() {
            self.accounts.push(Account::new(name, secret, UserKind::Super));
            return Ok(());
        }
        let manages = if is_admin { Actions::CREATE.or(Actions::DELETE) } else { Actions::NONE };
        if is_admin {
            let reason = "an admin with topicPerms or groupPerms becomes a normal user that may create and delete topics and groups";
            self.left_out.add(format!("admin of user {name}"), reason);
        }
        let mut account = Account::new(name, secret, UserKind::Normal);
        let mut add = |policy, kind, pattern, actions, allows| {
            if actions != Actions::NONE {
                let resource = Resource { kind: Some(kind), pattern };
                account.rules.push((
                    policy,
                    Rule { resource, actions, sources: Vec::new(), allows, is_legacy: false },
                ));
            }
        };
        for (field, kind) in
            [("defaultTopicPerm", ResourceKind::Topic), ("defaultGroupPerm", ResourceKind::Group)]
        {
            let default = self.actions(name, kind, text(fields, field)?.unwrap_or("DENY")).or(manages);
            add(PolicyKind::Default, kind, Pattern::Any, default, true);
            for (&(_, resource), actions) in named.iter().filter(|((of, _), _)| *of == kind) {
                if resource.is_empty() || resource.contains('*') {
                    let subject = format!("{}:{resource} of user {name}", kind.as_str());
                    self.left_out.add(subject, "ACL 1.0 has no wildcards, so the entry matched nothing");
                    continue;
                }
                let (pattern, actions) = (Pattern::Literal(resource.to_owned()), actions.or(manages));
                add(PolicyKind::Custom, kind, pattern.clone(), actions, true);
                if actions.and(default) != default {
                    add(PolicyKind::Default, kind, pattern, Actions::ALL, false);
                }
            }
        }
        self.accounts.push(account);
        Ok(())
    }

    fn list_other_fields(&mut self, user: &str, fields: &Map) -> Result<(), String> {
        for field in fields.keys() {
            match field.as_str() {
                "accessKey" | "secretKey" | "admin" | "defaultTopicPerm" | "defaultGroupPerm"
                | "topicPerms" | "groupPerms" => {}
                "whiteRemoteAddress" => {
                    if let Some(address) = text(fields, field)?.filter(|address| !address.trim().is_empty()) {
                        self.left_out
                            .add(format!("whiteRemoteAddress {address} of user {user}"), NO_WHITELIST);
                    }
                }
                _ => self
                    .left_out
                    .add(format!("field {field} of user {user}"), "not a field of an ACL account"),
            }
        }
        Ok(())
    }

    /// No request needs PUB on a consumer group.
    fn actions(&mut self, user: &str, kind: ResourceKind, permission: &str) -> Actions {
        let actions = match permission.trim() {
            "PUB" => Actions::PUB,
            "SUB" => Actions::SUB,
            "PUB|SUB" | "SUB|PUB" => Actions::PUB.or(Actions::SUB),
            "DENY" => Actions::NONE,
            other => {
                let subject = format!("permission \"{other}\" of user {user}");
                self.left_out.add(subject, "RocketMQ reads it as DENY, and so does the import");
                Actions::NONE
            }
        };
        if kind == ResourceKind::Group { actions.and(Actions::SUB) } else { actions }
    }
}

fn text<'m>(map: &'m Map, key: &str) -> Result<Option<&'m str>, String> {
    match map.get(key).map(Rc::as_ref) {
        None | Some(Node::Null) => Ok(None),
        Some(Node::Scalar { text, .. }) => Ok(Some(text)),
        Some(_) => Err(format!("{key} must be a single value")),
    }
}

fn list<'m>(map: &'m Map, key: &str) -> Result<&'m [Rc<Node>], String> {
    match map.get(key).map(Rc::as_ref) {
        None | Some(Node::Null) => Ok(&[]),
        Some(Node::List(items)) => Ok(items),
        Some(_) => Err(format!("{key} must be a list: write each entry on its own line after `- `")),
    }
}

fn texts<'m>(map: &'m Map, key: &str) -> Result<Vec<&'m str>, String> {
    let mut texts = Vec::new();
    for item in list(map, key)? {
        match &**item {
            Node::Null => {}
            Node::Scalar { text, .. } => texts.push(text.as_str()),
            _ => return Err(format!("each entry of {key} must be a single value")),
        }
    }
    Ok(texts)
}

/// An access key or a secret, unless RocketMQ's YAML 1.1 reader turns it into another text.
fn key_of<'m>(map: &'m Map, key: &str) -> Result<&'m str, String> {
    if let Some(Node::Scalar { text, is_plain: true }) = map.get(key).map(Rc::as_ref)
        && is_rewritten_number(text)
    {
        return Err(format!(
            "RocketMQ reads {key} as a number and changes its digits; put the text that clients use in quotes"
        ));
    }
    text(map, key)?.ok_or_else(|| format!("{key} is missing"))
}

fn is_rewritten_number(text: &str) -> bool {
    let unsigned = text.strip_prefix(['+', '-']).unwrap_or(text);
    let has_only = |text: &str, radix| text.chars().all(|c| c == '_' || c.is_digit(radix));
    if unsigned.chars().all(|c| c.is_ascii_digit()) {
        return text.starts_with('+') || unsigned.starts_with('0');
    }
    unsigned.starts_with(|c: char| c == '.' || c.is_ascii_digit())
        && (unsigned.replace(['_', ':'], "").parse::<f64>().is_ok()
            || unsigned.strip_prefix("0x").is_some_and(|digits| has_only(digits, 16))
            || unsigned.strip_prefix("0b").is_some_and(|digits| has_only(digits, 2)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "globalWhiteRemoteAddresses:
  - 10.10.103.*
accounts:
  - &shop
    accessKey: shop-user # the web shop
    secretKey: 12345678
    whiteRemoteAddress:
    defaultTopicPerm: SUB
    defaultGroupPerm: SUB
    topicPerms: [orders=PUB, salaries=DENY, both=PUB|SUB, 'log*=PUB', typo=pub, '%RETRY%audit=DENY']
    groupPerms:
      - reports=PUB
  - {accessKey: operator, secretKey: '00123456', admin: TRUE, whiteRemoteAddress: 192.168.1.*}
  - <<: *shop
    accessKey: limited-admin
    admin: yes
";

    fn rules(account: &Account) -> Vec<String> {
        account.rules.iter().map(|(policy, rule)| format!("{} {rule}", policy.as_str())).collect()
    }

    #[test]
    fn an_entry_replaces_the_default_and_no_account_gains_a_permission() {
        for line_end in ["\n", "\r\n", "\r"] {
            let acl = PlainAcl::read(&FILE.replace('\n', line_end)).expect("an ACL file");
            let [shop, operator, limited] = acl.accounts.as_slice() else { panic!("{acl:?}") };
            let expected = [
                "Default Topic:* Sub Allow",
                "Custom Topic:both Pub,Sub Allow",
                "Custom Topic:orders Pub Allow",
                "Default Topic:orders All Deny",
                "Default Topic:salaries All Deny",
                "Default Topic:typo All Deny",
                "Default Group:* Sub Allow",
                "Default Group:audit All Deny",
                "Default Group:reports All Deny",
            ];
            assert_eq!(rules(shop), expected);
            assert_eq!((shop.secret.as_str(), operator.secret.as_str()), ("12345678", "00123456"));
            assert_eq!(
                [shop.kind, operator.kind, limited.kind],
                [UserKind::Normal, UserKind::Super, UserKind::Normal]
            );
            assert!(rules(limited).contains(&"Custom Topic:salaries Create,Delete Allow".to_owned()));
            let listed = acl.left_out.lines().join("\n");
            for omitted in
                ["10.10.103.*", "192.168.1.*", "Topic:log*", "\"pub\"", "admin of user limited-admin"]
            {
                assert!(listed.contains(omitted), "{omitted}: {listed}");
            }
        }
    }

    #[test]
    fn a_file_that_could_be_misread_is_rejected_without_its_secret() {
        for (account, expected) in [
            ("secretKey: 01234567", "in quotes"),
            ("secretKey: 1234_567", "in quotes"),
            ("secretKey: 1234567e8", "in quotes"),
            ("secretKey: 1234567x, topicPerms: orders=PUB", "topicPerms must be a list"),
            ("secretKey: 1234567x, topicPerms: [orders]", "NAME=PERMISSION"),
            ("secretKey: '1234567x", "is not YAML"),
        ] {
            let error = PlainAcl::read(&format!("accounts:\n- {{accessKey: shop-user, {account}}}"))
                .expect_err(account);
            assert!(error.contains(expected) && !error.contains("1234"), "{error}");
        }
        let mut aliases = "a0: &a0 [x, x, x, x]\n".to_owned();
        for n in 1..30 {
            aliases.push_str(&format!("a{n}: &a{n} [*a{0}, *a{0}, *a{0}]\n", n - 1));
        }
        assert!(PlainAcl::read(&aliases).expect_err("too large").contains("more than 1000000 values"));
    }
}
