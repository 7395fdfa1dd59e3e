//! All users, made ready to judge requests: secrets are opened and rules can be found by name.
//!
//! Both together take less than three microseconds, so nothing is remembered between requests, and a change counts from
//! the next one on.

use std::cmp::Reverse;
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use ring::digest::Digest;
use ring::hmac;
use subtle::ConstantTimeEq as _;

use crate::credential::{Credential, digest_of};
use crate::resource::{Pattern, ResourceKind};
use crate::rule::{Actions, Rule};
use crate::scram::Proof;
use crate::sealed::Keys;
use crate::signature::{key_of, tag};
use crate::subject::{Device, SubjectNeed};
use crate::user::{PolicyKind, User, UserKind, UserStatus};

/// The topic that holds the audit log. No wildcard allows anything on it, because most were set before it existed.
pub const AUDIT_TOPIC: &str = "__ledgermq_audit";

/// What a request takes: one of these actions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Need<'r> {
    pub kind: ResourceKind,
    /// `None`: all there are.
    pub name: Option<&'r str>,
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
            actions,
            sufficient: Actions::NONE,
            legacy: Actions::NONE,
            of_all_subjects: false,
        }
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

/// Whether something is allowed, and why.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judgement<'u> {
    SuperUser,
    Rule(PolicyKind, &'u Rule),
    NoRule,
    /// No rule names the [`AUDIT_TOPIC`].
    Reserved,
    Disabled,
    UnknownUser,
}

impl Judgement<'_> {
    pub const fn allows(self) -> bool {
        match self {
            Self::SuperUser => true,
            Self::Rule(_, rule) => rule.allows,
            Self::NoRule | Self::Reserved | Self::Disabled | Self::UnknownUser => false,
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
            Self::Rule(policy, rule) => {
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
        }
    }
}

#[derive(Debug)]
pub struct Users {
    known: HashMap<String, Known>,
    /// Checked for unknown names, so that they take as long as known ones.
    nobody: Verifier,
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
}

/// The secret stays out of logs.
impl fmt::Debug for Verifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Verifier").finish_non_exhaustive()
    }
}

impl Verifier {
    fn new(secret: &[u8], token_key: hmac::Key) -> Self {
        Self {
            signing_key: key_of(secret),
            password_digest: digest_of(secret),
            token_key,
            secret: secret.to_vec(),
        }
    }

    /// Compares in constant time.
    fn accepts(&self, credential: &Credential<'_>) -> bool {
        bool::from(match credential {
            Credential::Signature(claim) => {
                tag(&self.signing_key, &claim.signed).as_ref().ct_eq(&claim.signature)
            }
            Credential::Password(password) => self.password_digest.as_ref().ct_eq(password.digest.as_ref()),
            Credential::Token(token) => u8::from(token.is_signed_by(&self.token_key)).into(),
        })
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
    /// The rules for subjects, of both policies.
    subjects: Vec<(PolicyKind, Rule)>,
}

impl Users {
    pub fn new<'u>(users: impl IntoIterator<Item = &'u User>, keys: &Keys) -> Self {
        let known = users.into_iter().map(|user| {
            let opened = keys.open(&user.name, &user.secret).zip(keys.token_key(&user.secret));
            let known = Known {
                name: Arc::from(user.name.as_str()),
                kind: user.kind,
                is_enabled: user.status == UserStatus::Enabled,
                verifier: opened.map(|(secret, token_key)| Verifier::new(&secret, token_key)),
                custom: Rules::new(&user.custom),
                default: Rules::new(&user.default),
                subjects: [PolicyKind::Custom, PolicyKind::Default]
                    .into_iter()
                    .flat_map(|policy| user.rules(policy).iter().map(move |rule| (policy, rule)))
                    .filter(|(_, rule)| rule.resource.kind == Some(ResourceKind::Subject))
                    .map(|(policy, rule)| (policy, rule.clone()))
                    .collect(),
            };
            (user.name.clone(), known)
        });
        Self {
            known: known.collect(),
            nobody: Verifier::new(b"nobody", hmac::Key::new(hmac::HMAC_SHA256, b"nobody")),
            device_topics: HashMap::new(),
        }
    }

    /// Applies the Deny rules for subjects to these topics, too. The default topic may have any subject, and each
    /// other one those that begin with its name.
    #[must_use]
    pub fn with_device_topics(self, default: &str, bound: impl IntoIterator<Item = String>) -> Self {
        let bound = bound.into_iter().map(|topic| (topic.clone(), format!("{topic}/#")));
        Self { device_topics: bound.chain([(default.to_owned(), "#".to_owned())]).collect(), ..self }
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
        self.known.values().filter(|known| known.is_enabled).map(|known| &known.name)
    }

    /// Also if it was encrypted again.
    pub fn has_same_secret(&self, user: &str, other: &Self) -> bool {
        let [own, other] = [self, other].map(|users| Some(&users.known.get(user)?.verifier.as_ref()?.secret));
        own == other
    }

    pub fn exists(&self, user: &str) -> bool {
        self.known.contains_key(user)
    }

    pub fn is_enabled(&self, user: &str) -> bool {
        self.known.get(user).is_some_and(|known| known.is_enabled)
    }

    /// Returns the name of the user that the credential proves.
    pub fn authenticate(&self, credential: &Credential<'_>) -> Result<Arc<str>, Denied> {
        let known = self.known.get(credential.user());
        let verifier = known.and_then(|known| known.verifier.as_ref());
        let is_right = verifier.unwrap_or(&self.nobody).accepts(credential);
        match known {
            Some(known) if is_right && known.is_enabled && verifier.is_some() => Ok(Arc::clone(&known.name)),
            _ => Err(Denied),
        }
    }

    /// Returns the name of the user that the proof proves, and the server's final message. Takes milliseconds.
    pub fn authenticate_scram(&self, proof: &Proof) -> Result<(Arc<str>, String), Denied> {
        let known = self.known.get(proof.user());
        let verifier = known.and_then(|known| known.verifier.as_ref());
        match (known, proof.verify(&verifier.unwrap_or(&self.nobody).secret)) {
            (Some(known), Some(last_message)) if known.is_enabled && verifier.is_some() => {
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

    pub fn judge(&self, user: &str, need: &Need<'_>, from: Option<IpAddr>) -> Judgement<'_> {
        let Some(known) = self.known.get(user) else { return Judgement::UnknownUser };
        if !known.is_enabled {
            return Judgement::Disabled;
        }
        if known.kind == UserKind::Super {
            return Judgement::SuperUser;
        }
        if let Some(topic) = need.name.filter(|_| need.of_all_subjects)
            && let Some(denied) = self.subject_deny(user, (topic, None), need.actions, from)
        {
            return denied;
        }
        let decided = known.judge(need, from);
        if decided.allows() {
            return decided;
        }
        let formerly = known.judge(&Need { actions: need.legacy, ..*need }, from);
        if matches!(formerly, Judgement::Rule(_, Rule { allows: true, is_legacy: true, .. })) {
            return formerly;
        }
        let mut alone = need.sufficient.each().map(|actions| known.judge(&Need { actions, ..*need }, from));
        alone.find(|judged| judged.allows()).unwrap_or(decided)
    }

    /// A Deny rule for the subject or for its topic wins. Otherwise an Allow rule for either suffices, so a device
    /// needs no permission on the topic, which would give it every subject through the other protocols.
    pub fn judge_subject(&self, user: &str, need: &SubjectNeed<'_>, from: Option<IpAddr>) -> Judgement<'_> {
        let of_topic = self.judge(user, &Need::of(ResourceKind::Topic, need.topic, need.actions), from);
        if !matches!(of_topic, Judgement::NoRule | Judgement::Rule(_, Rule { allows: true, .. })) {
            return of_topic;
        }
        let device = Device { user, client_id: need.client_id };
        let rules = self.subject_rules(user, need.actions, from);
        let covering = rules.filter(|(_, _, filter)| device.covers(filter, need.subject));
        let deciding = covering.min_by_key(|(_, rule, _)| rule.allows);
        deciding.map_or(of_topic, |(policy, rule, _)| Judgement::Rule(policy, rule))
    }

    /// Whether a Deny rule may apply to one of the subjects that a filter matches.
    pub fn denies_part_of(&self, user: &str, need: &SubjectNeed<'_>, from: Option<IpAddr>) -> bool {
        let device = Device { user, client_id: need.client_id };
        let mut rules = self.subject_rules(user, need.actions, from);
        rules.any(|(_, rule, filter)| !rule.allows && device.overlaps(filter, need.subject))
    }

    /// The Deny rule that keeps other protocols from a subject in a topic or, without `subject`, from one that the
    /// topic may store.
    pub fn subject_deny(
        &self,
        user: &str,
        (topic, subject): (&str, Option<&str>),
        actions: Actions,
        from: Option<IpAddr>,
    ) -> Option<Judgement<'_>> {
        let (device, stored) = (Device { user, client_id: "" }, self.device_topics.get(topic)?);
        let mut rules = self.subject_rules(user, actions, from).filter(|(_, rule, _)| rule.limits_topics());
        let (policy, rule, _) =
            rules.find(|(_, _, filter)| device.overlaps(filter, subject.unwrap_or(stored)))?;
        Some(Judgement::Rule(policy, rule))
    }

    fn subject_rules<'u>(
        &'u self,
        user: &str,
        actions: Actions,
        from: Option<IpAddr>,
    ) -> impl Iterator<Item = (PolicyKind, &'u Rule, &'u str)> + use<'u> {
        let known = self.known.get(user).filter(|known| known.kind != UserKind::Super);
        let rules = known.into_iter().flat_map(|known| &known.subjects);
        rules.filter(move |(_, rule)| rule.fits(actions, from)).map(|(policy, rule)| {
            let filter = if let Pattern::Literal(filter) = &rule.resource.pattern { filter } else { "#" };
            (*policy, rule, filter)
        })
    }
}

impl Known {
    fn judge(&self, need: &Need<'_>, from: Option<IpAddr>) -> Judgement<'_> {
        let policies = [(PolicyKind::Custom, &self.custom), (PolicyKind::Default, &self.default)];
        let is_reserved = need.kind == ResourceKind::Topic && need.name == Some(AUDIT_TOPIC);
        let counts = |rule: &&Rule| {
            !is_reserved || !rule.allows || matches!(rule.resource.pattern, Pattern::Literal(_))
        };
        let mut decided = policies.into_iter().filter_map(|(policy, rules)| {
            Some(Judgement::Rule(policy, rules.first(need, from).filter(counts)?))
        });
        decided.next().unwrap_or(if is_reserved { Judgement::Reserved } else { Judgement::NoRule })
    }
}

/// The rules of one policy.
#[derive(Debug, Default)]
struct Rules {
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
    fn new(rules: &[Rule]) -> Self {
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
                ResourceKind::Subject => continue,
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

    fn first(&self, need: &Need<'_>, from: Option<IpAddr>) -> Option<&Rule> {
        let of_kind = match need.kind {
            ResourceKind::Cluster => &self.cluster,
            ResourceKind::Namespace => &self.namespace,
            ResourceKind::Topic => &self.topic,
            ResourceKind::Group => &self.group,
            ResourceKind::TransactionalId => &self.transactional_id,
            ResourceKind::Subject => return None,
        };
        let name = need.name;
        let literal = name.and_then(|name| of_kind.literal.get(name));
        let prefixed = of_kind.lengths.iter().filter_map(|Reverse(length)| {
            // A prefix that ends within a character is none of this name.
            name.and_then(|name| name.get(..*length)).and_then(|prefix| of_kind.prefixed.get(prefix))
        });
        let mut rules = literal.into_iter().chain(prefixed).chain(&of_kind.any).chain(&self.everything);
        rules.find(|rule| rule.fits(need.actions, from))
    }
}
