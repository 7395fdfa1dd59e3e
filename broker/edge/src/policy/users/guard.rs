//! Authenticates and authorizes requests.
//!
//! | `access.mode` | No credential, or a wrong one | A user without the permission |
//! |---|---|---|
//! | `disabled` | allowed | allowed |
//! | `permissive` | allowed, counted and logged | allowed, counted and logged |
//! | `enforcing` | UNAUTHORIZED | UNAUTHORIZED, naming user, action and resource |
//!
//! A rejection reveals neither which users exist nor which rule decided. Administrators get that from
//! `ledgermq admin acl test`.

mod device_topics;
pub mod external;
pub mod freshness;
mod rejections;
mod revocation;
mod scram;
mod subjects;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use ledgermq_access::{AUDIT_TOPIC, Credential, Judgement, Keys, Need, Presented, ResourceKind, User, Users};
use ledgermq_common::names::excerpt;
use ledgermq_oidc::Issuers;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};

use super::activity::Activity;
use super::password_attempts::PasswordAttempts;
use super::settings::AccessMode;
use super::{Intent, needs};
use crate::request::{Asker, CallContext, Code, GroupRequest, Refused};

const NOBODY: &str = "no user is named: configure the client with an access key and a secret key";
const TOO_MANY_PASSWORDS: &str = "too many wrong passwords from this address; retry in a second";

const FIRST_USER_WAIT: std::time::Duration = std::time::Duration::from_secs(3);

/// Users that one message names.
const NAMED_MAX: usize = 8;

/// Of one node; all its ports share it.
#[derive(Debug, Default)]
pub struct Guard {
    mode: AccessMode,
    keys: Keys,
    issuers: Issuers,
    freshness: freshness::Freshness,
    known: watch::Sender<Option<Arc<Known>>>,
    rejections: rejections::Rejections,
    activity: Activity,
    password_attempts: PasswordAttempts,
    /// A leader enforces access while this node does not.
    is_enforced_by_leader: AtomicBool,
}

/// Why a node cannot authenticate the users of its cluster, for `/readyz`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    /// The node rejects most or all clients, so it is not ready.
    pub reasons: Vec<String>,
    pub warnings: Vec<String>,
}

/// The users, as this node has heard of them.
#[derive(Debug)]
struct Known {
    /// Log index of the last change of them.
    changed: u64,
    cluster: String,
    users: Users,
    valid_from: revocation::ValidFrom,
}

impl Known {
    fn with_cluster_name<'r>(&'r self, need: Need<'r>) -> Need<'r> {
        if need.kind == ResourceKind::Cluster { Need { name: Some(&self.cluster), ..need } } else { need }
    }
}

impl Guard {
    pub fn new(mode: AccessMode, keys: Keys) -> Self {
        Self { mode, keys, ..Self::default() }
    }

    pub fn is_on(&self) -> bool {
        self.mode != AccessMode::Disabled
    }

    pub fn lets_everybody_in(&self) -> bool {
        self.mode != AccessMode::Enforcing
    }

    /// Those under which secrets are sealed.
    pub fn keys(&self) -> &Keys {
        &self.keys
    }

    pub(crate) fn activity(&self) -> &Activity {
        &self.activity
    }

    /// The last change of users that is known here.
    pub fn changed(&self) -> Option<u64> {
        self.known.borrow().as_ref().map(|known| known.changed)
    }

    /// The name by which rules know the cluster; `None` if this node checks no access, or has not loaded the users.
    pub fn cluster_name(&self) -> Option<String> {
        self.known.borrow().as_ref().filter(|_| self.is_on()).map(|known| known.cluster.clone())
    }

    /// These are all users from now on.
    pub fn learn(&self, cluster: &str, changed: u64, users: &[User]) {
        self.learn_users(cluster, changed, Users::new(users, &self.keys));
    }

    pub fn learn_users(&self, cluster: &str, changed: u64, users: Users) {
        if let Some(problem) = key_mismatch(&users) {
            tracing::warn!("{problem}");
        }
        if !users.has_super_user() && self.is_on() {
            tracing::warn!(
                "the cluster has no super user, so it cannot be administered while access.mode is enforcing"
            );
        }
        let before = self.known.borrow().clone();
        let valid_from = before.map(|before| before.valid_from_after(changed, &users)).unwrap_or_default();
        self.note_change_of_users();
        self.known.send_replace(Some(Arc::new(Known {
            changed,
            cluster: cluster.to_owned(),
            users,
            valid_from,
        })));
    }

    /// A few users with an undecryptable secret are only a warning: after a key rotation that missed one, every
    /// node has that problem, and none would be ready. A permissive node rejects nobody, so it only warns.
    pub fn health(&self) -> Health {
        let known = self.known.borrow().clone().filter(|_| self.is_on());
        let (problem, is_severe) = match known.as_ref().map(|known| &known.users) {
            None if self.lets_everybody_in() => (None, false),
            None => (Some("users and ACLs are not loaded on this node yet".to_owned()), true),
            Some(users) if users.count_enabled() == 0 => {
                let problem = "the cluster has no enabled user yet; the first administrator is created from \
                               access.first_administrator_file on the brokers";
                (Some(problem.to_owned()), true)
            }
            Some(users) => {
                (key_mismatch(users), 2 * users.sealed_by_others().count() > users.count_enabled())
            }
        };
        let mut health = Health::default();
        for (problem, is_severe) in [(problem, is_severe), (self.staleness(), self.refuses_as_stale())] {
            let is_reason = is_severe && !self.lets_everybody_in();
            if is_reason { &mut health.reasons } else { &mut health.warnings }.extend(problem);
        }
        // Local users work without an issuer.
        health.warnings.extend(self.issuers.warnings());
        health
    }

    /// Whether this node has heard of that change of users by then.
    pub async fn has_heard(&self, of: u64, by: Instant) -> bool {
        let heard = |known: &Option<Arc<Known>>| known.as_ref().is_some_and(|known| known.changed >= of);
        if heard(&self.known.borrow()) {
            return true;
        }
        let mut known = self.known.subscribe();
        timeout_at(by, known.wait_for(heard)).await.is_ok_and(|heard| heard.is_ok())
    }

    /// A new cluster creates its first administrator just after its first election, so an enforcing node without
    /// users waits briefly before it rejects a credential.
    async fn with_first_user(&self, known: Arc<Known>, by: Instant) -> Arc<Known> {
        if self.lets_everybody_in() || known.users.enabled().next().is_some() {
            return known;
        }
        let now = Instant::now();
        self.has_heard(known.changed + 1, now + FIRST_USER_WAIT.min(by.saturating_duration_since(now) / 2))
            .await;
        self.known.borrow().clone().unwrap_or(known)
    }

    /// Returns the principal that the credential proves. `None`: the client is anonymous, and the mode allows that.
    ///
    /// An enforcing node that has not loaded the users yet waits for them until `by`. It rejects a password with
    /// TOO_MANY_REQUESTS if `from` has sent too many wrong ones.
    pub async fn authenticate(
        &self,
        presented: Presented<'_>,
        from: Option<IpAddr>,
        by: Instant,
    ) -> Result<Option<Asker>, Refused> {
        if !self.is_on() {
            return Ok(None);
        }
        let mut known = self.known.borrow().clone();
        if known.is_none() && self.mode == AccessMode::Enforcing {
            if !self.has_heard(0, by).await {
                return Err(not_heard());
            }
            known = self.known.borrow().clone();
        }
        let Some(known) = known else { return Ok(None) };
        if let Ok(Some(credential)) = &presented
            && let Some(external) = self.authenticate_external(&known, credential, from, by).await
        {
            return if self.lets_everybody_in() { Ok(external.ok()) } else { external.map(Some) };
        }
        let known =
            if matches!(presented, Ok(Some(_))) { self.with_first_user(known, by).await } else { known };
        let check = |credential: &Credential<'_>| {
            let check = || known.users.authenticate(credential);
            match credential {
                Credential::Password(password) => {
                    let guess = self.password_attempts.guess((from, password, known.changed));
                    self.password_attempts.limit(from, credential.user(), Some(guess), check)
                }
                _ => Some(check()),
            }
        };
        let failed = |credential: Option<&Credential<'_>>, reason: &str| {
            self.note_failed_sign_in(credential.map(|of| (of.user(), of.method())), from, reason)
        };
        let refused = match &presented {
            Ok(Some(credential)) => match check(credential) {
                Some(Ok(user)) => {
                    self.note_sign_in(&user, from, credential.method());
                    let expires_s =
                        if let Credential::Token(token) = credential { Some(token.expires_s) } else { None };
                    return Ok(Some(Asker { expires_s, ..Asker::new(user, known.changed) }));
                }
                Some(Err(denied)) => unauthorized(failed(Some(credential), &denied.to_string())),
                None => {
                    failed(Some(credential), TOO_MANY_PASSWORDS);
                    Refused::new(Code::TooManyRequests, TOO_MANY_PASSWORDS)
                }
            },
            Ok(None) => unauthorized(failed(None, NOBODY)),
            Err(malformed) => unauthorized(failed(None, &malformed.to_string())),
        };
        if self.lets_everybody_in() { Ok(None) } else { Err(refused) }
    }

    /// Returns a bearer token for a principal that a password has just proved. Returns `None` if the users have changed
    /// since then, because the token would be valid for a new password.
    pub fn issue_token(&self, asker: &Asker, expires_s: u64) -> Option<String> {
        let known = self.known.borrow().clone().filter(|known| known.changed == asker.users_at)?;
        known.users.issue_token(&asker.user, expires_s)
    }

    /// Checks that the caller may do all of this. With no intent, any enabled user passes. A node's own requests
    /// always pass.
    pub fn authorize<'r>(
        &self,
        context: &CallContext,
        intents: impl IntoIterator<Item = Intent<'r>>,
    ) -> Result<(), Refused> {
        self.require(context, None, intents.into_iter().flat_map(with_needs))
    }

    /// Like [`Self::authorize`]. The audit log names a denial after `call`, such as `ChangeUser`.
    pub fn authorize_call(
        &self,
        context: &CallContext,
        call: &str,
        intent: Intent<'_>,
    ) -> Result<(), Refused> {
        self.require(context, Some(call), with_needs(intent))
    }

    fn require<'r>(
        &self,
        context: &CallContext,
        call: Option<&str>,
        needs: impl Iterator<Item = (Intent<'r>, Need<'r>)>,
    ) -> Result<(), Refused> {
        if !self.is_on() || context.internal {
            return Ok(());
        }
        let known = self.known.borrow();
        let (Some(known), Some(asker)) = (known.as_ref(), &context.asker) else {
            // A permissive node has counted the request when it failed to authenticate it.
            return if self.lets_everybody_in() { Ok(()) } else { Err(unauthorized(NOBODY)) };
        };
        let (user, from) = (asker.user.as_ref(), context.peer.map(|peer| peer.ip()));
        if known.is_outdated(asker) {
            let why = format!("the credential of user {} has changed; authenticate again", excerpt(user));
            return self.deny(context, ("request", ""), why);
        }
        let mut needs = needs.peekable();
        if needs.peek().is_none() && !known.users.is_enabled(asker.principal()) {
            let state = if asker.principal().is_external() {
                "blocked or has no role"
            } else {
                "disabled or deleted"
            };
            return self.deny(context, ("request", ""), format!("user {} is {state}", excerpt(user)));
        }
        // Reported last, so that it implies that the copy allows everything.
        let mut freshness = Ok(());
        for (intent, required) in needs {
            let need = known.with_cluster_name(required);
            let hint = match known.users.judge(asker.principal(), &need, from) {
                _ if intent == Intent::Produce(AUDIT_TOPIC) => ", which is read-only",
                judged if judged.allows() => {
                    freshness = freshness.and_then(|()| self.check_fresh(&required));
                    continue;
                }
                Judgement::Rule(_, rule) if rule.limits_topics() => {
                    ", which can store MQTT names that it is denied"
                }
                Judgement::Reserved => ", which only a rule with that exact name grants",
                _ => "",
            };
            let action = in_words(&call.map_or_else(|| format!("{intent:?}"), str::to_owned));
            let resource = format!("{}:{}", required.kind.as_str(), required.name.unwrap_or("*"));
            self.deny(context, (&action, &resource), no_permission(user, &need) + hint)?;
        }
        freshness
    }

    /// Rejects the request only if a Deny rule decides one of these intents. For resources that a request touches
    /// besides the one it was authorized for.
    pub fn authorize_unless_denied<'r>(
        &self,
        context: &CallContext,
        intents: impl IntoIterator<Item = Intent<'r>>,
    ) -> Result<(), Refused> {
        let denied = intents.into_iter().flat_map(with_needs).find(|(_, need)| self.is_denied(context, need));
        denied.map_or(Ok(()), |denied| self.require(context, None, std::iter::once(denied)))
    }

    /// Whether a list must omit this resource. Omissions are not counted as rejections.
    pub fn hides(&self, context: &CallContext, intent: Intent<'_>) -> bool {
        !self.lets_everybody_in() && intent.needs().any(|need| self.is_denied(context, &need))
    }

    /// Whether this node would allow the caller to do this. It counts no rejection.
    pub fn would_allow(&self, context: &CallContext, intent: Intent<'_>) -> bool {
        self.lets_everybody_in() || self.vouches_for(context, [intent])
    }

    fn is_denied(&self, context: &CallContext, need: &Need<'_>) -> bool {
        let Some(asker) = context.asker.as_ref().filter(|_| !context.internal) else { return false };
        let from = context.peer.map(|peer| peer.ip());
        let known = self.known.borrow();
        known.as_ref().is_some_and(|known| known.users.judge(asker.principal(), need, from).is_deny_rule())
    }

    /// Whether the rules allow the request, whatever the mode and the age of the copy are. A node must not use its own
    /// identity for a client unless this holds, since the leader may enforce what this node lets through.
    pub fn vouches_for<'r>(
        &self,
        context: &CallContext,
        intents: impl IntoIterator<Item = Intent<'r>>,
    ) -> bool {
        let known = self.known.borrow();
        let (Some(known), Some(asker)) = (known.as_ref(), &context.asker) else { return context.internal };
        let from = context.peer.map(|peer| peer.ip());
        let mut needs = intents.into_iter().flat_map(Intent::needs);
        !known.is_outdated(asker)
            && needs.all(|need| {
                known.users.judge(asker.principal(), &known.with_cluster_name(need), from).allows()
            })
    }

    /// Whether a producer may be sent a half message of the topic in a transaction check.
    pub fn may_check_with(&self, producer: &CallContext, topic: &str) -> bool {
        let intents = [Intent::Produce(topic)];
        if self.has_revoked(producer) {
            return false;
        }
        if self.is_enforced_by_leader.load(Ordering::Relaxed) {
            return self.vouches_for(producer, intents);
        }
        self.authorize(producer, intents).is_ok()
    }

    pub(crate) fn set_enforced_by_leader(&self, is_enforced: bool) {
        self.is_enforced_by_leader.store(is_enforced, Ordering::Relaxed);
    }

    /// Authorizes a request to a broker group by its content, whether or not a front has checked it. A permissive
    /// node skips what fronts check, so that it counts a request only once.
    pub(crate) fn authorize_request(
        &self,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<(), Refused> {
        if !self.lets_everybody_in() {
            self.authorize(context, needs::of(request))?;
        }
        // No front checks these.
        self.check_subjects(context, request)
    }

    /// Authorizes a request on the leader that executes it, whichever node admitted it.
    pub async fn permit_execution(
        &self,
        context: &CallContext,
        request: &GroupRequest,
    ) -> Result<(), Refused> {
        if self.lets_everybody_in() || context.internal {
            return Ok(());
        }
        // The admitting node may know a change of the users that this node has not loaded yet.
        let users_at = context.asker.as_ref().map_or(0, |asker| asker.users_at);
        if !self.has_heard(users_at, context.deadline).await {
            return Err(not_heard());
        }
        self.authorize_request(context, request)
    }

    /// Resolves when a change of users takes away what a long poll was let in by.
    pub async fn withdrawn(&self, context: &CallContext, request: &GroupRequest) -> Refused {
        if self.lets_everybody_in() || context.internal {
            return std::future::pending().await;
        }
        let mut known = self.known.subscribe();
        loop {
            // A node that has just started, or is behind, must hear of the users before it judges.
            if let Err(refused) = self.permit_execution(context, request).await {
                return refused;
            }
            if known.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }
}

fn with_needs(intent: Intent<'_>) -> impl Iterator<Item = (Intent<'_>, Need<'_>)> {
    intent.needs().map(move |need| (intent, need))
}

/// `DeleteTopic("orders")` becomes `delete topic`.
fn in_words(name: &str) -> String {
    let mut words = String::new();
    for letter in name.chars().take_while(char::is_ascii_alphabetic) {
        words.extend((letter.is_ascii_uppercase() && !words.is_empty()).then_some(' '));
        words.push(letter.to_ascii_lowercase());
    }
    words
}

fn key_mismatch(users: &Users) -> Option<String> {
    let mut names: Vec<&str> = users.sealed_by_others().collect();
    let count = names.len();
    names.sort_unstable();
    names.truncate(NAMED_MAX);
    (count > 0).then(|| {
        format!(
            "no key in access.key_file decrypts the secrets of {count} of {} enabled users ({}), so they cannot \
             authenticate on this node: install the key file of the other nodes and restart, or give these users \
             new passwords",
            users.count_enabled(),
            names.join(", ")
        )
    })
}

fn unauthorized(why: impl Into<String>) -> Refused {
    Refused::new(Code::Unauthorized, why)
}

/// The client tries again, as in an election.
fn not_heard() -> Refused {
    Refused::new(Code::HaNotAvailable, "users and ACLs are not loaded on this node yet; retry")
}

/// Names come from clients.
fn no_permission(user: &str, need: &Need<'_>) -> String {
    let actions = need.actions.names().join(" or ");
    let name = excerpt(need.name.unwrap_or("*"));
    let area = need.area.map(|area| format!(" or on Admin:{}", area.as_str())).unwrap_or_default();
    format!("user {} has no permission: {actions} on {}:{name}{area}", excerpt(user), need.kind.as_str())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ledgermq_access::{Password, UserKind, UserStatus};

    use super::*;

    const SECRET: &str = "12345678";

    fn guard(mode: AccessMode) -> Guard {
        Guard::new(mode, Keys::parse("a key of more than thirty-two characters").expect("a key"))
    }

    fn user(guard: &Guard, name: &str, rules: &[&str]) -> User {
        let entry = |resource: &&str| {
            let actions = vec!["Pub".to_owned()];
            let entry = ledgermq_proto::admin::AclEntry {
                resource: (*resource).to_owned(),
                actions,
                decision: "Allow".to_owned(),
                ..Default::default()
            };
            super::super::wire::read_rule(&entry).expect("a rule").1
        };
        User {
            name: name.to_owned(),
            kind: UserKind::Normal,
            status: UserStatus::Enabled,
            secret: guard.keys().seal(name, SECRET).expect("a key"),
            custom: rules.iter().map(entry).collect(),
            default: Vec::new(),
        }
    }

    async fn asked_by(guard: &Guard, secret: &str) -> Result<CallContext, Refused> {
        let credential = Credential::Password(Password::new("alice", secret.as_bytes()));
        let by = Instant::now() + Duration::from_secs(1);
        let asker = guard.authenticate(Ok(Some(credential)), None, by).await?;
        Ok(CallContext { internal: false, asker, ..CallContext::internal(Duration::from_secs(1)) })
    }

    #[tokio::test(start_paused = true)]
    async fn a_credential_that_arrives_just_before_the_first_user_is_accepted() {
        let guard = guard(AccessMode::Enforcing);
        guard.learn("test", 0, &[]);
        assert_eq!(asked_by(&guard, SECRET).await.map(drop).map_err(|of| of.code), Err(Code::Unauthorized));
        let creation = async { guard.learn("test", 1, &[user(&guard, "alice", &[])]) };
        assert!(tokio::join!(biased; asked_by(&guard, SECRET), creation).0.is_ok());
    }

    #[tokio::test(start_paused = true)]
    async fn who_has_no_permission_is_refused_in_words_or_counted() {
        let orders = [Intent::Produce("orders")];
        let others = [Intent::Produce("others\n")];
        for mode in [AccessMode::Enforcing, AccessMode::Permissive, AccessMode::Disabled] {
            let guard = guard(mode);
            guard.learn("test", 1, &[user(&guard, "alice", &["Topic:orders"])]);
            let wrong = asked_by(&guard, "87654321").await;
            let right = asked_by(&guard, SECRET).await.expect("the right secret");
            assert_eq!(guard.authorize(&right, orders), Ok(()));
            let refused = guard.authorize(&right, others);
            let node = CallContext { internal: true, ..right.clone() };
            assert_eq!(guard.authorize(&node, others), Ok(()), "a node's own request");
            match mode {
                AccessMode::Enforcing => {
                    let refused = refused.expect_err("no permission");
                    assert_eq!(refused.code, Code::Unauthorized);
                    let why = "user alice has no permission: Pub on Topic:others\u{fffd}";
                    assert_eq!(refused.message, why);
                    assert_eq!(wrong.expect_err("a wrong secret").code, Code::Unauthorized);
                }
                _ => assert!(refused.is_ok() && wrong.is_ok()),
            }
            assert_eq!(guard.refused(), if guard.is_on() { 2 } else { 0 }, "{mode:?}");
        }
    }

    #[test]
    fn an_enforcing_node_is_ready_when_it_can_authenticate_most_users() {
        let other = Keys::parse("another key of more than thirty-two characters").expect("a key");
        let other = Guard::new(AccessMode::Enforcing, other);
        let (enforcing, permissive) = (guard(AccessMode::Enforcing), guard(AccessMode::Permissive));
        assert!(enforcing.health().reasons[0].contains("not loaded"));
        assert_eq!(permissive.health(), Health::default());
        enforcing.learn("test", 1, &[]);
        assert!(enforcing.health().reasons[0].contains("no enabled user"));

        let users = [user(&enforcing, "alice", &[]), user(&other, "bob", &[]), user(&other, "carol", &[])];
        enforcing.learn("test", 2, &users[..1]);
        assert_eq!(enforcing.health(), Health::default());
        enforcing.learn("test", 3, &users[..2]);
        let health = enforcing.health();
        assert!(health.reasons.is_empty() && health.warnings[0].contains("1 of 2 enabled users (bob)"));
        enforcing.learn("test", 4, &users);
        assert!(enforcing.health().reasons[0].contains("2 of 3 enabled users (bob, carol)"));
        permissive.learn("test", 4, &users);
        assert_eq!(permissive.health(), Health { reasons: Vec::new(), warnings: enforcing.health().reasons });
    }

    #[tokio::test(start_paused = true)]
    async fn a_permissive_node_shows_no_half_message_that_an_enforcing_leader_would_not() {
        let guard = guard(AccessMode::Permissive);
        guard.learn("test", 1, &[user(&guard, "alice", &["Topic:orders"])]);
        let alice = asked_by(&guard, SECRET).await.expect("the right secret");
        let anonymous = asked_by(&guard, "87654321").await.expect("let through");
        assert!(guard.may_check_with(&anonymous, "orders"));
        guard.set_enforced_by_leader(true);
        assert!(!guard.may_check_with(&anonymous, "orders") && !guard.may_check_with(&alice, "others"));
        assert!(guard.may_check_with(&alice, "orders"));
    }

    #[tokio::test(start_paused = true)]
    async fn requests_are_held_until_the_users_are_known_and_polls_end_with_the_permission() {
        let guard = guard(AccessMode::Enforcing);
        assert_eq!(asked_by(&guard, SECRET).await.expect_err("in time").code, Code::HaNotAvailable);
        let alice = user(&guard, "alice", &["Topic:orders"]);
        let (asked, ()) = tokio::join!(asked_by(&guard, SECRET), async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            guard.learn("test", 7, std::slice::from_ref(&alice));
        });
        let context = asked.expect("held");
        assert_eq!(context.asker.as_ref().map(|asker| asker.users_at), Some(7));

        let create = GroupRequest::DeleteTopic(ledgermq_common::TopicName::parse("orders").expect("a name"));
        let refused = guard.permit_execution(&context, &create).await.expect_err("it may send alone");
        assert_eq!(refused.code, Code::Unauthorized);

        let recall = ledgermq_common::TopicName::parse("orders").expect("a name");
        let describe = crate::request::DescribeTopic { name: recall, create_if_missing: true, queues: None };
        let describe = GroupRequest::DescribeTopic(describe);
        guard.permit_execution(&context, &describe).await.expect("permitted");
        let (refused, ()) = tokio::join!(guard.withdrawn(&context, &describe), async {
            tokio::time::sleep(Duration::from_millis(10)).await;
            guard.learn("test", 8, &[user(&guard, "alice", &[])]);
        });
        assert_eq!(refused.code, Code::Unauthorized);
        let ahead = Asker { users_at: 9, ..context.asker.clone().expect("alice") };
        let ahead = CallContext { asker: Some(ahead), ..context };
        let refused = guard.permit_execution(&ahead, &describe).await.expect_err("it has not heard");
        assert_eq!(refused.code, Code::HaNotAvailable);
    }

    #[tokio::test(start_paused = true)]
    async fn a_poll_that_another_node_let_in_waits_until_this_one_knows_the_user() {
        let (edge, leader) = (guard(AccessMode::Enforcing), guard(AccessMode::Enforcing));
        let users = [user(&edge, "alice", &["Topic:orders"])];
        edge.learn("test", 7, &users);
        let context = asked_by(&edge, SECRET).await.expect("the right secret");
        let name = ledgermq_common::TopicName::parse("orders").expect("a name");
        let request = GroupRequest::DescribeTopic(crate::request::DescribeTopic {
            name,
            create_if_missing: true,
            queues: None,
        });
        let mut withdrawn = std::pin::pin!(leader.withdrawn(&context, &request));
        let mut ended = async || tokio::time::timeout(Duration::from_millis(10), &mut withdrawn).await.ok();
        assert_eq!(ended().await, None, "it has heard of no user");
        leader.learn("test", 6, &[]);
        assert_eq!(ended().await, None, "it has not heard of this one");
        leader.learn("test", 7, &users);
        assert_eq!(ended().await, None);
        leader.learn("test", 8, &[]);
        assert_eq!(ended().await.map(|refused| refused.code), Some(Code::Unauthorized));
    }

    #[tokio::test]
    async fn a_principal_ends_with_its_password_or_a_disabling_and_outlives_other_changes() {
        let (guard, orders) = (guard(AccessMode::Enforcing), [Intent::Produce("orders")]);
        guard.learn("test", 1, &[user(&guard, "alice", &[])]);
        let old = asked_by(&guard, SECRET).await.expect("the right secret");
        let alice = user(&guard, "alice", &["Topic:orders"]);
        guard.learn("test", 2, std::slice::from_ref(&alice));
        assert_eq!((guard.authorize(&old, orders), guard.has_revoked(&old)), (Ok(()), false));

        let alice = User { secret: guard.keys().seal("alice", "another secret").expect("a key"), ..alice };
        guard.learn("test", 5, std::slice::from_ref(&alice));
        assert!(guard.authorize(&old, orders).is_err() && !guard.vouches_for(&old, orders), "permission");
        guard.revoked(&old).await;
        let forwarded = CallContext { asker: Some(Asker::new("alice".into(), 3)), ..old };
        assert!(!guard.has_revoked(&forwarded), "another node may have had the new password earlier");

        let new = asked_by(&guard, "another secret").await.expect("the right secret");
        assert_eq!(guard.authorize(&new, orders), Ok(()));
        guard.learn("test", 6, &[User { status: UserStatus::Disabled, ..alice.clone() }]);
        guard.learn("test", 7, &[alice]);
        assert!(guard.has_revoked(&new));
    }

    #[tokio::test(start_paused = true)]
    async fn a_stale_copy_defers_what_it_allows_and_denies_nothing_more() {
        let policy = freshness::StalenessPolicy { refuses: true, users_max_age_s: 1 };
        let guard = guard(AccessMode::Enforcing).with_staleness(policy);
        guard.learn("test", 1, &[user(&guard, "alice", &["Topic:orders"])]);
        let alice = asked_by(&guard, SECRET).await.expect("the right secret");
        tokio::select! { () = guard.watch_age() => {} () = guard.revoked(&alice) => {} }
        let code = |topics: &[&str]| {
            guard.authorize(&alice, topics.iter().copied().map(Intent::Produce)).unwrap_err().code
        };
        assert_eq!(
            (code(&["orders"]), code(&["orders", "others"])),
            (Code::HaNotAvailable, Code::Unauthorized)
        );
        assert!(guard.would_allow(&alice, Intent::Produce("orders")), "a list would omit it");
    }

    #[tokio::test(start_paused = true)]
    async fn a_repeated_wrong_password_is_one_guess() {
        let guard = guard(AccessMode::Enforcing);
        guard.learn("test", 1, &[user(&guard, "alice", &[])]);
        for _ in 0..100 {
            assert_eq!(asked_by(&guard, "stale").await.expect_err("wrong").code, Code::Unauthorized);
        }
        for guess in 1..10 {
            assert_eq!(
                asked_by(&guard, &guess.to_string()).await.expect_err("wrong").code,
                Code::Unauthorized
            );
        }
        assert_eq!(asked_by(&guard, SECRET).await.expect_err("ten guesses").code, Code::TooManyRequests);
    }
}
