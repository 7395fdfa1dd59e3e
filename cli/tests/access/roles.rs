//! Roles as an administrator uses them.

use ledgermq::cluster::Member;

use crate::cluster::{PATIENCE, Secured, Who};
use crate::effects::{ALICE, is_rejected, succeeds};

/// For a change that another node may have made.
async fn until_allowed(cluster: &Secured, line: &str, is_allowed: bool) {
    for member in cluster.cluster.brokers() {
        let line = format!("{line} --endpoint {}", cluster.cluster.access_point(member).unwrap());
        cluster.until(&line, async || cluster.type_in(ALICE, &line).0 == is_allowed).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn built_in_roles_do_their_own_work_and_no_other_also_after_a_restart() {
    let mut cluster = Secured::start().await;
    let backup = cluster.files.path().join("backup");
    let backup = format!("admin backup --to {}", backup.display());
    let duties = [
        ("viewer", &["admin cluster status", "admin topic list", "admin topic show orders"][..]),
        (
            "operator",
            &[
                "admin topic create made --queues 2",
                "admin topic update made --queues 3",
                "admin group set made --max-attempts 3",
                "admin quota set produce:user:cert:meter-1 --messages 5",
                "admin mqtt bind made",
                "admin mqtt unbind made --yes",
                "admin topic delete made --yes",
            ],
        ),
        ("auditor", &["admin audit", "admin user list", "admin role list"]),
        (
            "security-admin",
            &["admin user create bob", "admin role grant viewer bob", "admin user delete bob --yes"],
        ),
    ];
    for (role, lines) in duties {
        succeeds(&cluster, Who::ROOT, &format!("admin role grant {role} alice"));
        until_allowed(&cluster, "admin cluster status", true).await;
        lines.iter().for_each(|line| drop(succeeds(&cluster, ALICE, line)));
        for (other, lines) in
            duties.iter().filter(|(other, _)| ["operator", "security-admin"].contains(other))
        {
            if *other != role {
                is_rejected(&cluster, ALICE, lines[0], "has no permission");
            }
        }
        is_rejected(&cluster, ALICE, &backup, "Admin:backup");
        succeeds(&cluster, Who::ROOT, &format!("admin role revoke {role} alice"));
        until_allowed(&cluster, "admin cluster status", false).await;
    }
    assert!(
        succeeds(&cluster, Who::ROOT, "admin role get viewer").contains("members: none"),
        "bob is deleted"
    );
    let audit = succeeds(&cluster, Who::ROOT, "admin audit");
    assert!(audit.contains("grant role") && audit.contains("role=security-admin"), "{audit}");

    // The restarted leaders remember no changes, so the others read everything again.
    succeeds(&cluster, Who::ROOT, "admin role grant auditor alice");
    let restarted = [Member::Broker(1), Member::Broker(2)];
    cluster.cluster.kill_all(&restarted).unwrap();
    restarted.into_iter().for_each(|member| cluster.cluster.restart(member).unwrap());
    cluster.cluster.wait_ready(PATIENCE).await.unwrap();
    until_allowed(&cluster, "admin audit", true).await;
    succeeds(&cluster, Who::ROOT, "admin role grant blocked alice");
    until_allowed(&cluster, "admin whoami", false).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mistake_with_a_role_is_named_and_changes_nothing() {
    let cluster = Secured::start_small().await;
    let root = |line: &str| succeeds(&cluster, Who::ROOT, line);
    root("admin role create shop");
    root("admin acl create Role:shop --resources Topic:orders --actions Sub --decision Deny");
    root("admin role grant shop cert:shop-* oidc-group:shop");
    let many = Vec::from_iter((0..900).map(|number| format!("cert:meter-{number}"))).join(" ");
    for (line, because) in [
        ("role grant shpo alice", "the role does not exist"),
        ("role grant shop alcie", "there is no user alcie"),
        ("role grant shop group:ops", "oidc-group:NAME"),
        ("role grant shop *", "oidc-group:NAME"),
        (&format!("role grant shop {many}"), "name fewer"),
        ("role revoke shop cert:shop-7", "grant it the role blocked"),
        ("role delete viewer --yes", "built-in"),
        ("role grant blocked root", "no local user could administer"),
        ("acl create Role:viewer --resources Topic:a --actions Pub", "built-in"),
        (
            "acl create Role:shop --resources Topic:orders --actions Pub",
            "would remove `Topic:orders Sub Deny`",
        ),
        ("acl create Role:shop --resources Topic:a --actions Pub --policy Default", "only the policy Custom"),
        ("acl create Role:shop --resources Admin:users --actions Get", "cluster, access, audit, backup"),
        ("acl create cert:shop-1 --resources Topic:a --actions Pub", "grant it a role"),
    ] {
        is_rejected(&cluster, Who::ROOT, &format!("admin {line}"), because);
    }
    assert!(root("admin role get shop").contains("members: cert:shop-*, oidc-group:shop\n"));
    for (question, answer) in [
        ("cert:shop-1 Sub Topic:orders", "may not Sub on Topic:orders: rule of role shop"),
        ("oidc:dana Pub Topic:orders --group shop", "no rule matches (its roles: shop)"),
        ("oidc:dana Pub Topic:orders", "it has no role"),
    ] {
        let told = root(&format!("admin acl test {question}"));
        assert!(told.contains(answer), "{told}");
    }

    // An external administrator is not enough, because its issuer may be down.
    root("admin role grant security-admin alice oidc:dana");
    succeeds(&cluster, ALICE, "admin user delete root --yes");
    is_rejected(&cluster, ALICE, "admin role revoke security-admin alice", "no local user could administer");
    is_rejected(&cluster, ALICE, "admin user delete alice --yes", "the last one that can administer");
}
