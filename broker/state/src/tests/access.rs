//! Users and what administrators did.

use ledgermq_access::{Actions, Change, PolicyKind, Resource, RoleChange, Rule, UserKind, UserStatus};

use super::*;
use crate::access::audit_log::{OUTBOX_BYTES_MAX, OUTBOX_EVENTS_MAX};
use crate::{Audited, AuditedAction, ChangeAccess, ChangeRole, NoteDeed};

fn action(what: &str) -> AuditedAction {
    AuditedAction { by: "root".to_owned(), from: "10.0.0.1".to_owned(), what: what.to_owned() }
}

fn change(replica: &mut Replica, user: &str, change: Change) -> Answer {
    let command = ChangeAccess { action: action("changes"), user: user.to_owned(), change };
    replica.propose(&Command::ChangeAccess(command))
}

fn create(secret: &[u8]) -> Change {
    Change::Create { kind: UserKind::Normal, status: UserStatus::Enabled, secret: secret.to_vec() }
}

/// A step of a random program.
pub(super) fn step(user: u8, kind: u8) -> Command {
    let (action, policy, name) = (action("tries"), PolicyKind::Custom, format!("user-{user}"));
    let resource = Resource::parse("Topic:a*").expect("a resource");
    let rules =
        vec![Rule { resource, actions: Actions::PUB, sources: Vec::new(), allows: true, is_legacy: true }];
    let of_user =
        |change| Command::ChangeAccess(ChangeAccess { action: action.clone(), user: name.clone(), change });
    let role = ["viewer", "shop"][usize::from(user) % 2].to_owned();
    let of_role = |change| Command::ChangeRole(ChangeRole { action: action.clone(), role, change });
    match kind {
        0 | 1 => of_user(create(&[kind])),
        2 => of_user(Change::Delete),
        3 => of_user(Change::SetRules { policy, rules }),
        4 => of_user(Change::DeleteRules { policy, resources: Vec::new() }),
        5 => Command::NoteDeed(NoteDeed { action: action.clone() }),
        6 => of_role(RoleChange::Create),
        7 => of_role(RoleChange::Delete),
        8 => of_role(RoleChange::SetRules(rules)),
        9 => of_role(RoleChange::Revoke(vec![name.clone()])),
        _ => of_role(RoleChange::Grant(vec![name.clone()])),
    }
}

fn names(replica: &Replica) -> Vec<String> {
    replica.state.users().1.iter().map(|user| user.name.clone()).collect()
}

#[test]
fn users_change_one_by_one_and_who_did_it_is_remembered_without_secrets() {
    let mut replica = Replica::in_memory();
    assert_eq!(replica.state.users(), (0, Vec::new()));
    assert_eq!(change(&mut replica, "alice", create(b"sealed")), Answer::Noted);
    let first = replica.state.access_changed();
    assert!(first > 0);
    assert_eq!(change(&mut replica, "alice", create(b"x")), Answer::Refused(Refusal::UserExists));
    assert_eq!(change(&mut replica, "bob", Change::Delete), Answer::Refused(Refusal::UserUnknown));
    assert_eq!(replica.state.access_changed(), first, "what is refused is no change");

    let resource = Resource::parse("Topic:orders").expect("a resource");
    let rule = Rule { resource, actions: Actions::PUB, sources: Vec::new(), allows: true, is_legacy: false };
    let policy = PolicyKind::Custom;
    change(&mut replica, "alice", Change::SetRules { policy, rules: vec![rule.clone()] });
    let alice = replica.state.user("alice").expect("there");
    assert_eq!((&alice.custom[..], &alice.secret[..]), (&[rule][..], &b"sealed"[..]));
    assert!(replica.state.access_changed() > first);

    change(&mut replica, "bob", create(b"sealed"));
    change(&mut replica, "alice", Change::Delete);
    change(&mut replica, "carol", create(b"sealed"));
    assert_eq!(names(&replica), ["bob", "carol"]);

    let audited = replica.state.audited(None, 100);
    assert_eq!(audited.len(), 5);
    let Audited { action, before, after, .. } = &*audited[1].1;
    assert_eq!((action.by.as_str(), action.from.as_str()), ("root", "10.0.0.1"));
    assert!(after.is_none() && before.as_ref().is_some_and(|before| before.custom.len() == 1));
    let users = audited.iter().flat_map(|(_, audited)| [&audited.before, &audited.after]).flatten();
    assert!(users.into_iter().all(|user| user.secret.is_empty()));
    assert_eq!(
        replica.state.audited(Some(audited[3].0), 100).len(),
        1,
        "a page goes on where the last one ended"
    );
}

#[test]
fn the_oldest_deeds_go() {
    let mut replica = Replica::in_memory();
    let mut note = |what: &str| {
        assert_eq!(replica.propose(&Command::NoteDeed(NoteDeed { action: action(what) })), Answer::Noted);
    };
    (0..OUTBOX_EVENTS_MAX + 5).for_each(|_| note("creates a topic"));
    let long = "x".repeat(60_000);
    let before = replica.state.audited(None, usize::MAX);
    assert_eq!((before.len(), before[0].0), (OUTBOX_EVENTS_MAX, OUTBOX_EVENTS_MAX as u64 + 5));
    let mut note = |what: &str| {
        replica.propose(&Command::NoteDeed(NoteDeed { action: action(what) }));
    };
    (0..OUTBOX_BYTES_MAX / long.len() + 5).for_each(|_| note(&long));
    let bytes: usize =
        replica.state.audited(None, usize::MAX).iter().map(|(_, of)| of.action.what.len()).sum();
    assert!((OUTBOX_BYTES_MAX / 2..=OUTBOX_BYTES_MAX).contains(&bytes), "{bytes}");
}

#[test]
fn a_group_of_the_first_release_has_no_users() {
    let mut replica = Replica::at_first_level();
    assert_eq!(change(&mut replica, "alice", create(b"sealed")), Answer::Refused(Refusal::Malformed));
    assert_eq!(replica.state.users(), (0, Vec::new()));
}

#[test]
fn a_deleted_user_leaves_its_roles_and_a_node_reads_only_what_has_changed() {
    let mut replica = Replica::in_memory();
    let grant = |replica: &mut Replica, member: &str| {
        let change = RoleChange::Grant(vec![member.to_owned()]);
        replica.propose(&Command::ChangeRole(ChangeRole {
            action: action("grants"),
            role: "viewer".to_owned(),
            change,
        }))
    };
    assert_eq!(grant(&mut replica, "alice"), Answer::Refused(Refusal::UserUnknown));
    for user in ["alice", "bob"] {
        change(&mut replica, user, create(b"s"));
        assert_eq!(grant(&mut replica, user), Answer::Noted);
    }
    let known = replica.state.access_changed();
    change(&mut replica, "alice", Change::Delete);
    let viewer = replica.state.roles().remove(0);
    assert_eq!(Vec::from_iter(&viewer.members), ["bob"]);
    let changes = vec![
        crate::Principal::User("alice".to_owned(), None),
        crate::Principal::Role("viewer".to_owned(), Some(viewer)),
    ];
    assert_eq!(replica.state.access_since(Some(known)), (replica.state.access_changed(), true, changes));
    let (_, is_delta, all) = replica.state.access_since(Some(known + 1_000));
    assert_eq!((is_delta, all.len()), (false, 2), "a position from another history");
}
