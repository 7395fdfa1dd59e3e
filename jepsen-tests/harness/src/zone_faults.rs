//! The loss of a zone, in a cluster whose zone `c` is distant and whose leader belongs in zone `b`.
//!
//! The fault is proven if packets were dropped, the other zones acknowledged sends meanwhile, and the leader is in
//! zone `b` before and after it.

use std::time::Duration;

use anyhow::ensure;
use ledgermq_cluster::Member;
use ledgermq_faultnet::{Link, THIS_HOST};
use tokio::time::{Instant, sleep};

use super::nemesis::{Nemesis, READY_WITHIN};
use super::network_faults::both_ways;

const PREFERRED: &str = "b";
const DISTANT: &str = "c";
/// In each direction.
const DISTANCE: Duration = Duration::from_millis(30);
const POLL: Duration = Duration::from_millis(50);

impl Nemesis<'_> {
    /// The brokers of each zone.
    pub(super) fn zones(&self) -> Vec<Vec<Member>> {
        let brokers = Vec::from_iter(self.cluster.brokers());
        brokers.chunk_by(|a, b| self.cluster.zone_of(*a) == self.cluster.zone_of(*b)).map(Vec::from).collect()
    }

    pub(super) async fn cut_off_zone(&mut self, zone: &[Member]) -> anyhow::Result<String> {
        let inside = self.hosts(zone.iter().copied())?;
        let mut outside = self.hosts(self.cluster.members().filter(|member| !zone.contains(member)))?;
        outside.push(THIS_HOST);
        let (cut, hosts) = (both_ways(&inside, &outside), [inside, outside].concat());
        self.heal_zones()?;
        self.wait_preferred_leader().await?;

        let before = self.cluster.links()?.counters(&hosts)?;
        let bad = cut.iter().map(|(from, to)| (*from, *to, Link { cut: true, ..Link::default() }));
        self.cluster.links()?.set(&Vec::from_iter(bad))?;
        sleep(self.fault_time).await;
        let (acknowledged, deadline) = (self.recorder.acknowledged(), Instant::now() + READY_WITHIN);
        while self.recorder.acknowledged() == acknowledged {
            ensure!(Instant::now() < deadline, "the other zones acknowledge no send");
            sleep(POLL).await;
        }
        let after = self.cluster.links()?.counters(&hosts)?;
        self.heal_zones()?;

        let since = after.iter().map(|(link, now)| now.since(&before.get(link).copied().unwrap_or_default()));
        let (dropped, delayed) = since.fold((0, 0), |all, link| (all.0 + link.cut, all.1 + link.delayed));
        ensure!(dropped > 0, "no packet of the zone was dropped");
        let healed = Instant::now();
        let leader = self.wait_preferred_leader().await?;
        Ok(format!(
            "{dropped} packets dropped, {delayed} delayed; the other zones served; {leader} in zone {PREFERRED} led \
             {} ms after the end",
            healed.elapsed().as_millis()
        ))
    }

    /// Leaves only the distance.
    fn heal_zones(&mut self) -> anyhow::Result<()> {
        let is_distant = |member: &Member| self.cluster.zone_of(*member) == DISTANT;
        let far = self.hosts(self.cluster.brokers().filter(is_distant))?;
        let near = self.hosts(self.cluster.brokers().filter(|member| !is_distant(member)))?;
        let slow = Link { delay: DISTANCE, ..Link::default() };
        let mut links = self.cluster.links()?;
        links.heal()?;
        links.set(&Vec::from_iter(both_ways(&far, &near).into_iter().map(|(from, to)| (from, to, slow))))
    }

    async fn wait_preferred_leader(&mut self) -> anyhow::Result<Member> {
        let deadline = Instant::now() + READY_WITHIN;
        loop {
            let leader = self.leader().await?;
            if self.cluster.zone_of(leader) == PREFERRED {
                return Ok(leader);
            }
            ensure!(Instant::now() < deadline, "{leader} still leads, outside zone {PREFERRED}");
            sleep(POLL).await;
        }
    }
}
