//! Which rule decides, as tables.

use std::net::IpAddr;

use ledgermq_access::rule::parse_decision;
use ledgermq_access::{
    Actions, Area, Judgement, Keys, Need, Principal, Resource, ResourceKind, Role, Rule, Source, SubjectNeed,
    User, UserKind, UserStatus, Users,
};
use proptest::prelude::*;

/// `RESOURCE ACTIONS DECISION [SOURCES]`.
fn rule(text: &str) -> Rule {
    let mut words = text.split(' ');
    let mut word = || words.next().expect(text);
    let resource = Resource::parse(word()).expect(text);
    let actions = Actions::parse(word().split(',')).expect(text);
    let allows = parse_decision(word()).expect(text);
    let sources = words.next().unwrap_or("").split(',').filter(|source| !source.is_empty());
    let sources = sources.map(|source| Source::parse(source).expect(text)).collect();
    Rule { resource, actions, sources, allows, is_legacy: false }
}

fn alice(custom: &[&str], default: &[&str]) -> User {
    let rules = |texts: &[&str]| texts.iter().map(|text| rule(text)).collect();
    User {
        name: "alice".to_owned(),
        kind: UserKind::Normal,
        status: UserStatus::Enabled,
        secret: Vec::new(),
        custom: rules(custom),
        default: rules(default),
    }
}

fn need<'r>(text: &'r str, action: &str) -> Need<'r> {
    let (kind, name) = text.split_once(':').expect(text);
    let (kind, actions) = (ResourceKind::parse(kind).expect(text), Actions::parse([action]).expect(action));
    Need { name: (name != "*").then_some(name), ..Need::every(kind, actions) }
}

const HERE: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 1, 2, 3));

#[test]
fn the_nearest_rule_decides() {
    let all_topics = "Topic:* Pub,Sub Allow";
    // The rules of both policies, the request, and the rule that decides.
    type Row<'t> = (&'t [&'t str], &'t [&'t str], &'t str, &'t str, Option<&'t str>);
    let rows: &[Row<'_>] = &[
        (&[], &[], "Topic:orders", "Pub", None),
        (&["Topic:orders Pub Allow"], &[], "Topic:orders", "Pub", Some("Topic:orders Pub Allow")),
        (&["Topic:orders Pub Allow"], &[], "Topic:orders", "Sub", None),
        (&["Topic:orders Pub Allow"], &[], "Group:orders", "Pub", None),
        (&["Topic:orders Pub Allow"], &[], "Topic:orders2", "Pub", None),
        // Literal before prefix, the longest prefix before others, then the type, then everything.
        (&[all_topics, "Topic:orders Pub Deny"], &[], "Topic:orders", "Pub", Some("Topic:orders Pub Deny")),
        (
            &["Topic:ord* Pub Deny", "Topic:orders Pub Allow"],
            &[],
            "Topic:orders",
            "Pub",
            Some("Topic:orders Pub Allow"),
        ),
        (
            &["Topic:o* Pub Allow", "Topic:ord* Pub Deny"],
            &[],
            "Topic:orders",
            "Pub",
            Some("Topic:ord* Pub Deny"),
        ),
        (
            &["Topic:o* Pub Deny", "Topic:ord* Pub Allow"],
            &[],
            "Topic:orders",
            "Pub",
            Some("Topic:ord* Pub Allow"),
        ),
        (&["* All Allow", "Topic:* Pub Deny"], &[], "Topic:orders", "Pub", Some("Topic:* Pub Deny")),
        (&["* All Allow", "Topic:* Pub Deny"], &[], "Group:billing", "Sub", Some("* All Allow")),
        // A rule that speaks of other actions or addresses is passed over.
        (&["Topic:orders Sub Deny", all_topics], &[], "Topic:orders", "Pub", Some(all_topics)),
        (&["Topic:orders Pub Deny 10.9.0.0/16", all_topics], &[], "Topic:orders", "Pub", Some(all_topics)),
        (
            &["Topic:orders Pub Deny 10.9.0.0/16,10.1.0.0/16", all_topics],
            &[],
            "Topic:orders",
            "Pub",
            Some("Topic:orders Pub Deny from 10.9.0.0/16,10.1.0.0/16"),
        ),
        // The default policy counts only where nothing of the other fits, however near its rules are.
        (&["* Pub Deny"], &["Topic:orders Pub Allow"], "Topic:orders", "Pub", Some("* Pub Deny")),
        (&["* Pub Deny"], &["Topic:orders Sub Allow"], "Topic:orders", "Sub", Some("Topic:orders Sub Allow")),
        // All topics are not one of them.
        (&["Topic:orders All Allow", "Topic:o* All Allow"], &[], "Topic:*", "List", None),
        (&["Topic:* List Allow"], &[], "Topic:*", "List", Some("Topic:* List Allow")),
        (&["Topic:b\u{fc}* Pub Allow"], &[], "Topic:b\u{fc}cher", "Pub", Some("Topic:b\u{fc}* Pub Allow")),
    ];
    for (custom, default, resource, action, expected) in rows {
        let users = Users::new([&alice(custom, default)], &Keys::default());
        let judged = users.judge("alice", &need(resource, action), Some(HERE));
        let by = match judged {
            Judgement::Rule(_, rule) => Some(rule.to_string()),
            other => {
                assert_eq!(other, Judgement::NoRule);
                None
            }
        };
        assert_eq!(by.as_deref(), *expected, "{custom:?} {default:?} {resource} {action}");
        assert_eq!(judged.allows(), expected.is_some_and(|rule| rule.contains("Allow")));
    }
}

#[test]
fn one_of_the_wanted_actions_is_enough_and_super_users_need_no_rule() {
    let mut user = alice(&["Topic:orders Sub Allow"], &[]);
    let wanted = Need { actions: Actions::PUB.or(Actions::SUB), ..need("Topic:orders", "Pub") };
    let judge = |user: &User| {
        let users = Users::new([user], &Keys::default());
        (users.judge("alice", &wanted, None).allows(), users.judge("bob", &wanted, None).allows())
    };
    assert_eq!(judge(&user), (true, false));
    user.custom.clear();
    assert_eq!(judge(&user), (false, false));
    user.kind = UserKind::Super;
    assert_eq!(judge(&user), (true, false));
    user.status = UserStatus::Disabled;
    assert_eq!(judge(&user), (false, false));
}

/// The same order in the plainest words: sort what fits, take the first.
fn plainly<'r>(rules: &'r [Rule], need: &Need<'_>) -> Option<&'r Rule> {
    let rank = |rule: &Rule| {
        let text = rule.resource.to_string();
        let fits = match text.split_once(':') {
            None => true,
            Some((kind, _)) if kind != need.kind.as_str() => false,
            Some((_, "*")) => true,
            Some((_, name)) => match (name.strip_suffix('*'), need.name) {
                (_, None) => false,
                (Some(prefix), Some(wanted)) => wanted.starts_with(prefix),
                (None, Some(wanted)) => wanted == name,
            },
        };
        let place = match (text.as_str(), text.ends_with('*')) {
            ("*", _) => 1_000,
            (text, true) if text.ends_with(":*") => 900,
            (text, true) => 800 - text.len(),
            (_, false) => 0,
        };
        (fits && rule.actions.meets(need.actions)).then_some(place)
    };
    rules
        .iter()
        .filter_map(|rule| Some((rank(rule)?, rule)))
        .min_by_key(|(place, _)| *place)
        .map(|(_, rule)| rule)
}

proptest! {
    #[test]
    fn any_rules_decide_as_when_all_are_looked_at(
        rules in proptest::collection::btree_map("(\\*|(Topic|Group):(\\*|[ab]{1,3}\\*?))", (1u8..128, any::<bool>()), 0..12),
        kind in prop_oneof![Just(ResourceKind::Topic), Just(ResourceKind::Group), Just(ResourceKind::Cluster)],
        name in proptest::option::of("[ab]{1,4}"),
        actions in 1u8..128,
    ) {
        let rules: Vec<Rule> = rules.into_iter().map(|(resource, (actions, allows))| {
            let actions = Actions::from_bits(actions).expect("within");
            Rule { resource: Resource::parse(&resource).expect("made so"), actions, sources: Vec::new(), allows, is_legacy: false }
        }).collect();
        let need = Need { name: name.as_deref(), ..Need::every(kind, Actions::from_bits(actions).expect("within")) };
        let user = User { custom: rules.clone(), ..alice(&[], &[]) };
        let users = Users::new([&user], &Keys::default());
        let expected = plainly(&rules, &need);
        let judged = match users.judge("alice", &need, None) {
            Judgement::Rule(_, rule) => Some(rule),
            _ => None,
        };
        prop_assert_eq!(judged, expected);
    }
}

#[test]
fn a_rule_for_a_subject_or_for_its_topic_allows_it_unless_either_denies_it() {
    let own = "Mqtt:d/${client}/# Pub,Sub Allow";
    let rows: &[(&[&str], &str, bool)] = &[
        (&[own], "d/7/temp", true),
        (&[own], "d/8/temp", false),
        (&[own], "d/+/temp", false),
        (&["Mqtt:d/7/# Pub Allow"], "d/7/temp", false),
        (&["Mqtt:* Sub Allow"], "#", true),
        (&["Topic:mqtt Sub Allow"], "d/8/temp", true),
        (&["Topic:mqtt Sub Allow", "Mqtt:d/+/key Sub Deny"], "d/8/key", false),
        (&["Topic:mqtt Sub Allow", "Mqtt:d/+/key Sub Deny"], "d/#", true),
        (&[own, "Mqtt:d/+/key Sub Deny"], "d/7/key", false),
        (&[own, "Topic:mqtt Sub Deny"], "d/7/temp", false),
    ];
    for (rules, subject, is_allowed) in rows {
        let users = Users::new([&alice(rules, &[])], &Keys::default());
        let wanted = SubjectNeed { subject, topic: "mqtt", client_id: "7", actions: Actions::SUB };
        let judged = users.judge_subject("alice", &wanted, Some(HERE));
        assert_eq!(judged.allows(), *is_allowed, "{subject} by {rules:?}: {judged}");
    }
    let device = Users::new([&alice(&[own], &[])], &Keys::default());
    assert!(!device.judge("alice", &need("Topic:mqtt", "Sub"), Some(HERE)).allows());
}

#[test]
fn a_legacy_rule_keeps_what_it_allowed() {
    let change = Need { legacy: Actions::CREATE, ..need("Topic:orders", "Update") };
    let read = |topic| Need { of_all_subjects: true, ..need(topic, "Sub") };
    for is_legacy in [false, true] {
        let mut user = alice(&["Topic:* Create,Sub Allow", "Mqtt:door/+/code Sub Deny"], &[]);
        user.custom.iter_mut().for_each(|rule| rule.is_legacy = is_legacy);
        let bound = ["door", "window"].map(str::to_owned);
        let users = Users::new([&user], &Keys::default()).with_device_topics("mqtt", bound);
        let allows = |need: &Need<'_>| users.judge("alice", need, None).allows();
        assert_eq!(
            [change, read("Topic:door"), read("Topic:mqtt")].map(|need| allows(&need)),
            [is_legacy; 3]
        );
        assert!(allows(&read("Topic:window")) && allows(&read("Topic:orders")));
        assert!(!allows(&need("Topic:orders", "Update")));
    }
}

fn role(name: &str, rules: &[&str], members: &[&str]) -> Role {
    let members = members.iter().map(|member| (*member).to_owned()).collect();
    Role { name: name.to_owned(), rules: rules.iter().map(|text| rule(text)).collect(), members }
}

#[test]
fn a_deny_of_any_role_wins_and_the_default_policy_comes_last() {
    let roles = [
        role(
            "shop",
            &["Topic:* Pub Deny", "Topic:orders Pub Allow", "Topic:a Sub Allow"],
            &["alice", "cert:shop-*"],
        ),
        role("contractors", &["Topic:ord* All Deny"], &["oidc-group:contractors"]),
        role(
            "staff",
            &["Topic:orders Pub Allow", "Mqtt:d/${user}/# Pub Allow"],
            &["oidc-group:staff", "cert:d-1"],
        ),
        role("blocked", &[], &["cert:shop-7", "oidc-group:left"]),
    ];
    let users =
        Users::new([&alice(&["Topic:b Pub Allow"], &["* All Deny"])], &Keys::default()).with_roles(&roles);
    for (name, groups, resource, action, expected) in [
        ("alice", "", "Topic:orders", "Pub", "rule of role shop: Topic:orders Pub Allow"),
        ("alice", "", "Topic:b", "Pub", "rule of role shop: Topic:* Pub Deny"),
        ("alice", "", "Topic:b", "Sub", "rule of policy Default: * All Deny"),
        ("oidc:alice", "", "Topic:orders", "Pub", "it has no role"),
        ("cert:shop-1", "", "Topic:a", "Sub", "rule of role shop: Topic:a Sub Allow"),
        ("cert:shop-1", "", "Topic:b", "Sub", "no rule matches"),
        ("cert:shop-7", "", "Topic:a", "Sub", "it has the role blocked"),
        ("oidc:shop-1", "", "Topic:a", "Sub", "it has no role"),
        ("oidc:bob", "staff", "Topic:orders", "Pub", "rule of role staff: Topic:orders Pub Allow"),
        (
            "oidc:bob",
            "staff contractors",
            "Topic:orders",
            "Pub",
            "rule of role contractors: Topic:ord* All Deny",
        ),
        ("oidc:bob", "staff left", "Topic:orders", "Pub", "it has the role blocked"),
    ] {
        let groups = Vec::from_iter(groups.split_whitespace().map(|group| format!("oidc-group:{group}")));
        let judged = users.judge(Principal { name, groups: &groups }, &need(resource, action), None);
        assert_eq!(judged.to_string(), expected, "{name} {groups:?}: {action} on {resource}");
    }
    let publishes = |subject| {
        let need = SubjectNeed { subject, topic: "mqtt", client_id: "d-2", actions: Actions::PUB };
        users.judge_subject("cert:d-1", &need, None).allows()
    };
    assert!(publishes("d/d-1/kwh") && !publishes("d/d-2/kwh"));
}

#[test]
fn built_in_roles_separate_duties_and_a_rule_for_the_cluster_keeps_all_areas() {
    let areas = |users: &Users, actions| {
        let all = [Area::Cluster, Area::Access, Area::Audit, Area::Backup].into_iter();
        let allowed = all.filter(|area| users.judge("alice", &Need::area(*area, actions), None).allows());
        Vec::from_iter(allowed.map(Area::as_str)).join(" ")
    };
    let all = "cluster access audit backup";
    for (name, own, reads, changes, sees_messages) in [
        ("viewer", &[][..], "cluster", "", true),
        ("operator", &[], "cluster", "cluster", true),
        ("security-admin", &[], all, "access", false),
        ("auditor", &[], all, "", false),
        ("none", &["Cluster:* Get,Update Allow"], all, all, false),
        ("none", &["* All Allow", "Admin:access Update Deny"], all, "cluster audit backup", true),
    ] {
        let users =
            Users::new([&alice(own, &[])], &Keys::default()).with_roles(&[role(name, &[], &["alice"])]);
        let may = |resource, action| users.judge("alice", &need(resource, action), None).allows();
        let found = (areas(&users, Actions::GET), areas(&users, Actions::UPDATE), may("Topic:orders", "Get"));
        assert_eq!(found, (reads.to_owned(), changes.to_owned(), sees_messages), "{name} {own:?}");
        assert_eq!(may("Topic:__ledgermq_audit", "Sub"), name == "auditor", "{name}");
        assert!(name == "none" || !may("Topic:orders", "Pub") && !may("Topic:orders", "Sub"), "{name}");
    }
}
