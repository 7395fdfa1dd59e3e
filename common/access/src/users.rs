//! All users and roles, made ready to judge requests: secrets are opened and rules can be found by name.
//!
//! Both together take less than three microseconds, so nothing is remembered between requests, and a change counts from
//! the next one on.

use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ring::digest::Digest;
use ring::hmac;
use subtle::ConstantTimeEq as _;

use crate::credential::{Credential, digest_of};
use crate::principal::{ALIAS, MORE_GROUPS, Principal};
use crate::resource::{Area, Pattern, ResourceKind};
use crate::role::{BLOCKED, Role};
use crate::rule::{Actions, Rule};
use crate::rule_index::{Roles, Rules};
use crate::scram::Proof;
use crate::sealed::Keys;
use crate::signature::{key_of, tag};
use crate::subject::{Device, SESSIONS, SubjectNeed};
use crate::user::{PolicyKind, User, UserKind, UserStatus};

/// The topic that holds the audit log. No wildcard allows anything on it, because most were set before it existed.
pub const AUDIT_TOPIC: &str = "__ledgermq_audit";

/// What a request takes: one of these actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Need<'r> {
    pub kind: ResourceKind,
    /// `None`: all there are.
    pub name: Option<&'r str>,
    /// For the cluster: a rule for this part of it also decides.
    pub area: Option<Area>,
    pub actions: Actions,
    /// Each of these is also evaluated alone, and suffices if it is allowed. Otherwise the first rule that
    /// matches any of `actions` decides, so a Deny of one of them rejects the request.
    pub sufficient: Actions,
    /// These suffice in a [legacy](Rule::is_legacy) rule.
    pub legacy: Actions,
    /// The request reads the messages of the topic whatever their subjects, so a Deny of one of those rejects it.
    pub of_all_subjects: bool,
}

impl<'r> Need<'r> {
    pub const fn of(kind: ResourceKind, name: &'r str, actions: Actions) -> Self {
        Self { name: Some(name), ..Self::every(kind, actions) }
    }

    pub const fn every(kind: ResourceKind, actions: Actions) -> Self {
        Self {
            kind,
            name: None,
            area: None,
            actions,
            sufficient: Actions::NONE,
            legacy: Actions::NONE,
            of_all_subjects: false,
        }
    }

    pub const fn area(area: Area, actions: Actions) -> Self {
        Self { area: Some(area), ..Self::every(ResourceKind::Cluster, actions) }
    }

    /// For a request that is a step of one of these actions, such as the route lookup before a send. A Deny of
    /// another action must not block it.
    #[must_use]
    pub const fn or_step_of(self, actions: Actions) -> Self {
        Self { sufficient: self.actions.and(actions), ..self }
    }
}

/// `Pub on Topic:orders`.
impl fmt::Display for Need<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let actions = self.actions.names().join(" or ");
        write!(f, "{actions} on {}:{}", self.kind.as_str(), self.name.unwrap_or("*"))
    }
}

/// One answer for all that can be wrong: it does not say which names exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the user is unknown or disabled, or the secret key is wrong")]
pub struct Denied;

/// What a rule belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Holder<'u> {
    Policy(PolicyKind),
    Role(&'u str),
}

/// Whether something is allowed, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judgement<'u> {
    SuperUser,
    Rule(Holder<'u>, &'u Rule),
    NoRule,
    /// No rule names the [`AUDIT_TOPIC`].
    Reserved,
    Disabled,
    UnknownUser,
    Blocked,
    /// An external principal has no rules but those of its roles.
    NoRole,
    /// Its list of groups is incomplete, and a role blocks a group or denies it something.
    GroupsUnknown,
}

impl Judgement<'_> {
    pub const fn allows(self) -> bool {
        match self {
            Self::SuperUser => true,
            Self::Rule(_, rule) => rule.allows,
            Self::NoRule
            | Self::Reserved
            | Self::Disabled
            | Self::UnknownUser
            | Self::Blocked
            | Self::NoRole
            | Self::GroupsUnknown => false,
        }
    }

    /// Whether a Deny rule decided, stated or implied, as opposed to no rule matching.
    pub const fn is_deny_rule(self) -> bool {
        matches!(self, Self::Reserved | Self::Rule(_, Rule { allows: false, .. }))
    }
}

impl fmt::Display for Judgement<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::SuperUser => f.write_str("a super user may do everything"),
            Self::Rule(Holder::Role(role), rule) => write!(f, "rule of role {role}: {rule}"),
            Self::Rule(Holder::Policy(policy), rule) => {
                write!(f, "rule of policy {}: {rule}", policy.as_str())?;
                if rule.is_legacy && rule.creates_without_updating() {
                    f.write_str("; it predates feature level 4, so Create also changes what exists")?;
                }
                if rule.is_legacy && !rule.allows && rule.resource.kind == Some(ResourceKind::Subject) {
                    f.write_str("; it predates feature level 4, so it does not limit other protocols")?;
                }
                Ok(())
            }
            Self::NoRule => f.write_str("no rule matches"),
            Self::Reserved => {
                f.write_str("only a rule with its exact name gives access to the audit log's topic")
            }
            Self::Disabled => f.write_str("the user is disabled"),
            Self::UnknownUser => f.write_str("the user does not exist"),
            Self::Blocked => write!(f, "it has the role {BLOCKED}"),
            Self::NoRole => f.write_str("it has no role"),
            Self::GroupsUnknown => f.write_str("its groups are unknown, and a role restricts a group"),
        }
    }
}

/// A clone shares the prepared users and roles.
#[derive(Debug, Clone)]
pub struct Users {
    known: HashMap<Arc<str>, Arc<Known>>,
    roles: Arc<Roles>,
    /// Checked for unknown names, so that they take as long as known ones.
    nobody: Arc<Verifier>,
    /// The topics that store subjects, each with a filter that matches all of them.
    device_topics: HashMap<String, String>,
}

/// A user's secret key, prepared for each kind of credential.
struct Verifier {
    signing_key: hmac::Key,
    password_digest: Digest,
    token_key: hmac::Key,
    /// SCRAM derives its keys with a new salt in each exchange.
    secret: Vec<u8>,
    /// Releases before 0.6.0 took the byte-order mark of a file for a part of its secret. This accepts the same file
    /// from a client that removes the mark.
    unmarked: Option<Box<Self>>,
}

/// The secret stays out of logs.
impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl Verifier {
    fn new(secret: &[u8], token_key: hmac::Key) -> Self {
        let unmarked =
            secret.strip_prefix("\u{feff}".as_bytes()).filter(|rest| !rest.trim_ascii().is_empty());
        Self {
            unmarked: unmarked.map(|secret| Box::new(Self::new(secret.trim_ascii(), token_key.clone()))),
            signing_key: key_of(secret),
            password_digest: digest_of(secret),
            token_key,
            secret: secret.to_vec(),
        }
    }

    /// Compares in constant time.
    fn accepts(&self, credential: &Credential<'_>) -> bool {
        // The text of SCRAM credentials is no password.
        if crate::scram::Credentials::of(&self.secret).is_some() {
            return false;
        }
        bool::from(match credential {
            Credential::Signature(claim) => {
                tag(&self.signing_key, &claim.signed).as_ref().ct_eq(&claim.signature)
            }
            Credential::Password(password) => self.password_digest.as_ref().ct_eq(password.digest.as_ref()),
            Credential::Token(token) => u8::from(token.is_signed_by(&self.token_key)).into(),
            Credential::Certificate(_) | Credential::Jwt(_) | Credential::Session(_) => 0.into(),
        }) || self.unmarked.as_ref().is_some_and(|unmarked| unmarked.accepts(credential))
    }
}

#[derive(Debug)]
struct Known {
    name: Arc<str>,
    kind: UserKind,
    is_enabled: bool,
    /// `None`: no key here opens the secret.
    verifier: Option<Verifier>,
    custom: Rules,
    default: Rules,
}

impl Users {
    pub fn new<'u>(users: impl IntoIterator<Item = &'u User>, keys: &Keys) -> Self {
        let mut all = Self {
            known: HashMap::new(),
            roles: Arc::default(),
            nobody: Arc::new(Verifier::new(b"nobody", hmac::Key::new(hmac::HMAC_SHA256, b"nobody"))),
            device_topics: HashMap::new(),
        };
        users.into_iter().for_each(|user| all.set(user, keys));
        all
    }

    /// Adds a user, or replaces the one of that name.
    pub fn set(&mut self, user: &User, keys: &Keys) {
        let opened = keys.open(&user.name, &user.secret).zip(keys.token_key(&user.secret));
        let known = Known {
            name: Arc::from(user.name.as_str()),
            kind: user.kind,
            is_enabled: user.status == UserStatus::Enabled,
            verifier: opened.map(|(secret, token_key)| Verifier::new(&secret, token_key)),
            custom: Rules::new(&user.custom),
            default: Rules::new(&user.default),
        };
        self.known.insert(Arc::clone(&known.name), Arc::new(known));
    }

    pub fn remove(&mut self, user: &str) {
        self.known.remove(user);
    }

    /// Replaces all roles.
    #[must_use]
    pub fn with_roles<'r>(self, roles: impl IntoIterator<Item = &'r Role>) -> Self {
        Self { roles: Arc::new(Roles::new(roles)), ..self }
    }

    pub fn roles_of<'r>(&self, who: impl Into<Principal<'r>>) -> BTreeSet<&str> {
        self.roles.of(who.into()).map(|(name, _)| name).collect()
    }

    /// It changes with the set of OIDC groups that a role blocks or denies something. Empty if there is none.
    pub fn group_restrictions(&self) -> &str {
        self.roles.group_restrictions.as_deref().unwrap_or_default()
    }

    /// Whether a rule needs [`Self::with_device_topics`].
    pub fn limit_topics(&self) -> bool {
        let of_users = self.known.values().flat_map(|known| [&known.custom, &known.default]);
        let sets = of_users.chain(self.roles.all.iter().map(|(_, rules)| rules));
        sets.flat_map(|rules| &rules.subjects).any(Rule::limits_topics)
    }

    /// Applies the Deny rules for subjects to these topics, too. The default topic may have any subject, and each
    /// other one those that begin with its name.
    #[must_use]
    pub fn with_device_topics(self, default: &str, bound: impl IntoIterator<Item = String>) -> Self {
        let bound = bound.into_iter().map(|topic| (topic.clone(), format!("{topic}/#")));
        Self { device_topics: bound.chain([(default.to_owned(), "#".to_owned())]).collect(), ..self }
    }

    #[must_use]
    pub fn without_device_topics(self) -> Self {
        Self { device_topics: HashMap::new(), ..self }
    }

    pub fn has_device_topics(&self) -> bool {
        !self.device_topics.is_empty()
    }

    pub fn is_empty(&self) -> bool {
        self.known.is_empty()
    }

    /// The enabled users whose secrets no key of this node decrypts.
    pub fn sealed_by_others(&self) -> impl Iterator<Item = &str> {
        let sealed = self.known.values().filter(|known| known.is_enabled && known.verifier.is_none());
        sealed.map(|known| known.name.as_ref())
    }

    pub fn count_enabled(&self) -> usize {
        self.known.values().filter(|known| known.is_enabled).count()
    }

    /// Somebody may administer.
    pub fn has_super_user(&self) -> bool {
        self.known.values().any(|known| known.kind == UserKind::Super && known.is_enabled)
    }

    pub fn enabled(&self) -> impl Iterator<Item = &Arc<str>> {
        self.known.keys().filter(|name| self.is_enabled(&***name))
    }

    /// Also if it was encrypted again.
    pub fn has_same_secret(&self, user: &str, other: &Self) -> bool {
        let [own, other] = [self, other].map(|users| Some(&users.known.get(user)?.verifier.as_ref()?.secret));
        own == other
    }

    pub fn exists(&self, user: &str) -> bool {
        self.known.contains_key(user)
    }

    pub fn is_enabled<'r>(&self, who: impl Into<Principal<'r>>) -> bool {
        self.exclusion(who.into()).is_none()
    }

    /// Why the principal may do nothing at all.
    pub fn exclusion(&self, who: Principal<'_>) -> Option<Judgement<'static>> {
        self.standing(who).err()
    }

    /// Returns the name of the user that the credential proves.
    pub fn authenticate(&self, credential: &Credential<'_>) -> Result<Arc<str>, Denied> {
        let known = self.known.get(credential.user());
        let verifier = known.and_then(|known| known.verifier.as_ref());
        let is_right = verifier.unwrap_or(&self.nobody).accepts(credential);
        match known {
            Some(known) if is_right && self.is_enabled(&*known.name) && verifier.is_some() => {
                Ok(Arc::clone(&known.name))
            }
            _ => Err(Denied),
        }
    }

    /// `None` unless the user has SCRAM credentials in place of a password.
    pub fn scram_credentials(&self, user: &str) -> Option<crate::scram::Credentials> {
        crate::scram::Credentials::of(&self.known.get(user)?.verifier.as_ref()?.secret)
    }

    /// Returns the name of the user that the proof proves, and the server's final message. Takes milliseconds.
    pub fn authenticate_scram(&self, proof: &Proof) -> Result<(Arc<str>, String), Denied> {
        let known = self.known.get(proof.user());
        let verifier = known.and_then(|known| known.verifier.as_ref());
        match (known, proof.verify(&verifier.unwrap_or(&self.nobody).secret)) {
            (Some(known), Some(last_message)) if self.is_enabled(&*known.name) && verifier.is_some() => {
                Ok((Arc::clone(&known.name), last_message))
            }
            _ => Err(Denied),
        }
    }

    /// Returns a token for a user that the caller has authenticated; `None` if the user cannot authenticate.
    pub fn issue_token(&self, user: &str, expires_s: u64) -> Option<String> {
        let verifier = self.known.get(user).filter(|known| known.is_enabled)?.verifier.as_ref()?;
        Some(crate::token::issue(&verifier.token_key, user, expires_s))
    }

    pub fn judge<'r>(
        &self,
        who: impl Into<Principal<'r>>,
        need: &Need<'_>,
        from: Option<IpAddr>,
    ) -> Judgement<'_> {
        let who = who.into();
        let own = match self.standing(who) {
            Ok(Some(known)) if known.kind == UserKind::Super => return Judgement::SuperUser,
            Ok(own) => own,
            Err(excluded) => return excluded,
        };
        if let Some(topic) = need.name.filter(|_| need.of_all_subjects)
            && let Some(denied) = self.subject_deny(who, (topic, None), need.actions, from)
        {
            return denied;
        }
        let decide = |actions| self.decide(who, own, &Need { actions, ..*need }, from);
        let decided = decide(need.actions);
        if decided.allows() {
            return decided;
        }
        let formerly = decide(need.legacy);
        let is_denied_by_role = matches!(decided, Judgement::Rule(Holder::Role(_), _));
        if matches!(formerly, Judgement::Rule(_, Rule { allows: true, is_legacy: true, .. }))
            && !is_denied_by_role
        {
            return formerly;
        }
        need.sufficient.each().map(decide).find(|judged| judged.allows()).unwrap_or(decided)
    }

    /// A Deny rule for the subject or for its topic wins. Otherwise an Allow rule for either suffices, so a device
    /// needs no permission on the topic, which would give it every subject through the other protocols.
    pub fn judge_subject<'r>(
        &self,
        who: impl Into<Principal<'r>>,
        need: &SubjectNeed<'_>,
        from: Option<IpAddr>,
    ) -> Judgement<'_> {
        let who = who.into();
        let of_topic = self.judge(who, &Need::of(ResourceKind::Topic, need.topic, need.actions), from);
        if !matches!(of_topic, Judgement::NoRule | Judgement::Rule(_, Rule { allows: true, .. })) {
            return of_topic;
        }
        let device = Device { user: who.short_name(), client_id: need.client_id };
        let rules = self.subject_rules(who, need.actions, from);
        let covering = rules.filter(|(_, _, filter)| device.covers(filter, need.subject));
        let deciding = covering.min_by_key(|(_, rule, _)| rule.allows);
        deciding.map_or(of_topic, |(holder, rule, _)| Judgement::Rule(holder, rule))
    }

    /// Whether the principal may take over the MQTT session of another one. Only a rule for [`SESSIONS`] allows that, so
    /// that no wildcard does.
    pub fn may_take_session(
        &self,
        who: Principal<'_>,
        (owner, client_id): (&str, &str),
        from: Option<IpAddr>,
    ) -> bool {
        let (device, session) =
            (Device { user: who.short_name(), client_id }, format!("{SESSIONS}{owner}/{client_id}"));
        let rules = self.subject_rules(who, Actions::UPDATE, from);
        let rules =
            rules.filter(|(_, _, filter)| filter.starts_with(SESSIONS) && device.covers(filter, &session));
        rules.map(|(_, rule, _)| rule.allows).min().unwrap_or(false)
    }

    /// Whether a rule may allow one of the subjects that a filter matches in the topic.
    pub fn allows_part_of(&self, who: Principal<'_>, need: &SubjectNeed<'_>, from: Option<IpAddr>) -> bool {
        let device = Device { user: who.short_name(), client_id: need.client_id };
        let mut rules = self.subject_rules(who, need.actions, from);
        match self.judge_subject(who, need, from) {
            Judgement::NoRule => {
                rules.any(|(_, rule, filter)| rule.allows && device.overlaps(filter, need.subject))
            }
            judged => judged.allows(),
        }
    }

    /// Whether a Deny rule may apply to one of the subjects that a filter matches.
    pub fn denies_part_of<'r>(
        &self,
        who: impl Into<Principal<'r>>,
        need: &SubjectNeed<'_>,
        from: Option<IpAddr>,
    ) -> bool {
        let who = who.into();
        let device = Device { user: who.short_name(), client_id: need.client_id };
        let mut rules = self.subject_rules(who, need.actions, from);
        rules.any(|(_, rule, filter)| !rule.allows && device.overlaps(filter, need.subject))
    }

    /// The Deny rule that keeps other protocols from a subject in a topic or, without `subject`, from one that the
    /// topic may store.
    pub fn subject_deny<'r>(
        &self,
        who: impl Into<Principal<'r>>,
        (topic, subject): (&str, Option<&str>),
        actions: Actions,
        from: Option<IpAddr>,
    ) -> Option<Judgement<'_>> {
        let (who, stored) = (who.into(), self.device_topics.get(topic)?);
        let device = Device { user: who.short_name(), client_id: "" };
        let mut rules = self.subject_rules(who, actions, from).filter(|(_, rule, _)| rule.limits_topics());
        let (holder, rule, _) =
            rules.find(|(_, _, filter)| device.overlaps(filter, subject.unwrap_or(stored)))?;
        Some(Judgement::Rule(holder, rule))
    }

    /// Fails for a principal that may do nothing at all. An external one has no user.
    fn standing(&self, who: Principal<'_>) -> Result<Option<&Known>, Judgement<'static>> {
        let mut roles = self.roles.of(who).peekable();
        let has_role = roles.peek().is_some();
        let is_blocked = |alias: &str| self.roles.of(alias.into()).any(|(name, _)| name == BLOCKED);
        let is_incomplete =
            |restrictions: &String| who.marked(MORE_GROUPS).any(|covered| covered != restrictions);
        match self.known.get(who.name) {
            Some(known) if !known.is_enabled => Err(Judgement::Disabled),
            _ if roles.any(|(name, _)| name == BLOCKED) => Err(Judgement::Blocked),
            Some(known) => Ok(Some(known)),
            None if who.marked(ALIAS).any(is_blocked) => Err(Judgement::Blocked),
            None if self.roles.group_restrictions.as_ref().is_some_and(is_incomplete) => {
                Err(Judgement::GroupsUnknown)
            }
            None if !who.is_external() => Err(Judgement::UnknownUser),
            None if has_role => Ok(None),
            None => Err(Judgement::NoRole),
        }
    }

    fn decide<'u>(
        &'u self,
        who: Principal<'_>,
        own: Option<&'u Known>,
        need: &Need<'_>,
        from: Option<IpAddr>,
    ) -> Judgement<'u> {
        let is_reserved = need.kind == ResourceKind::Topic && need.name == Some(AUDIT_TOPIC);
        let counts = |rule: &&Rule| {
            !is_reserved || !rule.allows || matches!(rule.resource.pattern, Pattern::Literal(_))
        };
        let first = |(holder, rules): (Holder<'u>, &'u Rules)| {
            Some(Judgement::Rule(holder, rules.first(need, from).filter(counts)?))
        };
        let decided = self.rule_sets(who, own).filter_map(first).min_by_key(|judged| judged.allows());
        let decided = decided.or_else(|| first((Holder::Policy(PolicyKind::Default), &own?.default)));
        decided.unwrap_or(if is_reserved { Judgement::Reserved } else { Judgement::NoRule })
    }

    /// The policy `Custom` and the roles.
    fn rule_sets<'u>(
        &'u self,
        who: Principal<'_>,
        own: Option<&'u Known>,
    ) -> impl Iterator<Item = (Holder<'u>, &'u Rules)> {
        let custom = own.map(|own| (Holder::Policy(PolicyKind::Custom), &own.custom));
        custom.into_iter().chain(self.roles.of(who).map(|(name, rules)| (Holder::Role(name), rules)))
    }

    fn subject_rules<'u>(
        &'u self,
        who: Principal<'_>,
        actions: Actions,
        from: Option<IpAddr>,
    ) -> impl Iterator<Item = (Holder<'u>, &'u Rule, &'u str)> {
        let own = self.known.get(who.name).map(Arc::as_ref);
        let is_super = own.is_some_and(|own| own.kind == UserKind::Super);
        let default = own.map(|own| (Holder::Policy(PolicyKind::Default), &own.default));
        let sets = self.rule_sets(who, own).chain(default).filter(move |_| !is_super);
        let rules = sets.flat_map(|(holder, rules)| rules.subjects.iter().map(move |rule| (holder, rule)));
        rules.filter(move |(_, rule)| rule.fits(actions, from)).map(|(holder, rule)| {
            let filter = if let Pattern::Literal(filter) = &rule.resource.pattern { filter } else { "#" };
            (holder, rule, filter)
        })
    }
}
