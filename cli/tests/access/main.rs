//! Who may do what, against real processes: every call of each protocol by nobody, with a wrong secret, without the
//! permission, with exactly that one, and by a super user. And that a change holds on every node, whoever leads.

#![allow(clippy::unwrap_used, reason = "a test ends where its set-up fails")]

mod administration;
mod audit_log;
mod cluster;
mod config_check;
mod deny_rules;
mod effects;
mod everywhere;
mod key_files;
mod messaging;
mod node_calls;
mod passwords;
mod quotas;
mod remoting;
mod request_memory;
mod tables;

use std::future::Future;
use std::pin::Pin;
use std::time::{Duration, Instant};

use cluster::{SECRET, Secured, Who};
use ledgermq::cluster::Member;

const HEARD_WITHIN: Duration = Duration::from_secs(5);

/// What a call was told: why it was refused for whom it was, or `None`.
type Verdict = Option<String>;
type Asked<'a> = Pin<Box<dyn Future<Output = Verdict> + Send + 'a>>;

/// A call, and all that it takes: resources with actions.
struct Row {
    name: &'static str,
    needs: &'static [(&'static str, &'static str)],
    ask: for<'a> fn(&'a Secured, Who) -> Asked<'a>,
}

/// The verdict once the node that is asked has heard of the last change, which others may hear of before it.
async fn settled<'a>(is_right: impl Fn(&Verdict) -> bool, ask: impl Fn() -> Asked<'a>) -> Verdict {
    let until = Instant::now() + HEARD_WITHIN;
    loop {
        let verdict = ask().await;
        if is_right(&verdict) || Instant::now() > until {
            return verdict;
        }
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

/// Each row by all of whom the answer depends on.
async fn check(cluster: &Secured, rows: &[Row]) {
    for Row { name, needs, ask } in rows {
        println!("{name}");
        let nobody = ask(cluster, Who::NOBODY).await.unwrap_or_else(|| panic!("{name}: nobody is let in"));
        assert!(nobody.contains("no user is named"), "{name}: {nobody}");
        let wrong = ask(cluster, Who { user: "alice", secret: "a wrong one" }).await;
        let wrong = wrong.unwrap_or_else(|| panic!("{name}: a wrong secret is let in"));
        assert!(wrong.contains("user alice: the user is unknown or disabled"), "{name}: {wrong}");

        let alice = Who { user: "alice", secret: SECRET };
        cluster.allow_alice(&[]).await;
        let refusals = needs.iter().map(|(resource, actions)| {
            // `Cluster:*` is told by its name.
            let resource = resource.replace("Cluster:*", "Cluster:ledgermq");
            format!("user alice has no permission: {} on {resource}", actions.replace(',', " or "))
        });
        let refusals: Vec<_> = refusals.collect();
        let is_right = |verdict: &Verdict| {
            verdict.as_ref().map_or(needs.is_empty(), |refused| refusals.contains(refused))
        };
        let verdict = settled(is_right, || ask(cluster, alice)).await;
        assert!(is_right(&verdict), "{name}: {verdict:?} without a permission");
        cluster.allow_alice(needs).await;
        let verdict = settled(Option::is_none, || ask(cluster, alice)).await;
        assert_eq!(verdict, None, "{name}: it takes more than {needs:?}");
        assert_eq!(ask(cluster, Who::ROOT).await, None, "{name}: a super user is refused");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_call_is_for_those_who_may() {
    let mut cluster = Secured::start().await;
    check(&cluster, messaging::ROWS).await;
    check(&cluster, remoting::ROWS).await;
    remoting::check_places(&cluster).await;
    cluster.allow_alice(&[]).await;
    remoting::check_users(&cluster).await;
    check(&cluster, administration::ROWS).await;
    audit_log::check_recorded(&cluster, administration::ROWS).await;
    // A nameserver judges by the same users.
    cluster.channel = cluster.channel_to(Member::Nameserver(1)).await;
    check(&cluster, messaging::ROWS).await;
    check(&cluster, administration::ROWS).await;
    messaging::check_named(&cluster).await;
    administration::check_named(&cluster).await;
}
