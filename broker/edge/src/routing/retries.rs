//! Calling a broker group, through an election if need be.
//!
//! A request ([`Errand`]) is carried out here where this node leads, else by the leader over the peer
//! port. While there is no leader it is held, not failed: SDKs repeat without a pause, so a fast
//! error burns all their attempts within milliseconds.
//!
//! | What happens | What the caller does |
//! |---|---|
//! | not leader, with a hint | goes there at once (a few hops), else paces |
//! | not leader, no hint | has all members [probed](super::probes); woken by any news |
//! | no connection, connection lost | as no hint; a lost request is repeated, which is safe |
//! | outcome unknown | repeats |
//! | leader stopped: no answer, connection open | has the other members probed; repeats at a leader of a newer term |
//! | overloaded | answers at once: waiting would add to the load |
//! | time is up | `NoLeader` if nothing was sent that may have been executed, else `NoAnswer` |

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use futures_util::future::{BoxFuture, join_all};
use ledgermq_common::{FeatureLevel, GroupName, NodeId, Term};
use ledgermq_proto::forward::LeadersResponse;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout, timeout_at};
use tokio_util::sync::CancellationToken;
use tracing::debug;

use crate::request::topology::{ClusterView, GroupView, MemberView, Topology};
use crate::request::{
    CallContext, CallFailed, GroupRequest, GroupResponse, Leadership, LocalGroups, NotExecuted,
};
use crate::routing::attempt::{Errand, Execution, Failed};
use crate::routing::forward::link::{LinkError, Links};
use crate::routing::leaders::LeaderTable;
use crate::routing::liveness::Probed;
use crate::routing::probes::{Probes, Watch};

/// Pause between two attempts without news, drawn between the two.
const PACE_MS_MIN: u64 = 10;
const PACE_MS_MAX: u64 = 25;
const DENIAL_LASTS: Duration = Duration::from_millis(50);
/// A request that has waited so long doubts the newest term that this node has heard of.
const DOUBT_AFTER: Duration = Duration::from_secs(1);
/// Hints followed in a row without a pause.
const HOPS_MAX: u32 = 3;

pub struct GroupCaller {
    local: Arc<dyn LocalGroups>,
    topology: Arc<dyn Topology>,
    links: Arc<Links>,
    leaders: Arc<LeaderTable>,
    probes: Arc<Probes>,
    /// Staggers the retries without random numbers, so that a simulation replays.
    pauses: AtomicU64,
    stopping: CancellationToken,
}

enum Target<'a> {
    Here,
    Member(&'a MemberView),
}

/// A node that did not take the request although it was thought to lead. It is not asked again for
/// a moment, unless there is news; then it may be, since it may have been starting.
struct Denial {
    node: NodeId,
    known: Leadership,
    lapses: Instant,
}

impl GroupCaller {
    pub fn new(
        local: Arc<dyn LocalGroups>,
        topology: Arc<dyn Topology>,
        links: Arc<Links>,
        stopping: CancellationToken,
    ) -> Self {
        let leaders = Arc::new(LeaderTable::new(local.clone()));
        let probes = Arc::new(Probes::new(links.clone(), topology.clone(), leaders.clone()));
        Self { local, topology, links, leaders, probes, pauses: AtomicU64::new(0), stopping }
    }

    pub fn leaders(&self) -> &Arc<LeaderTable> {
        &self.leaders
    }

    /// Every group of the cluster, waiting for them to be known.
    pub async fn cluster(&self, until: Instant) -> Result<Arc<ClusterView>, CallFailed> {
        if let Some(cluster) = self.topology.cluster() {
            return Ok(cluster);
        }
        let mut changes = self.topology.changes();
        loop {
            if let Some(cluster) = self.topology.cluster() {
                return Ok(cluster);
            }
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return Err(CallFailed::TopologyUnknown);
                },
                () = sleep_until(until) => return Err(CallFailed::TopologyUnknown),
                () = self.stopping.cancelled() => return Err(CallFailed::Stopping),
            }
        }
    }

    /// Calls the leader of `group`, whoever that is and becomes, until `until`.
    #[inline(never)]
    pub fn call<'a>(
        &'a self,
        group: &'a GroupName,
        context: &'a CallContext,
        request: &'a GroupRequest,
        until: Instant,
    ) -> BoxFuture<'a, Result<GroupResponse, CallFailed>> {
        Box::pin(async move {
            self.reach(&self.execution(group, context, request), until, &AtomicBool::new(false)).await
        })
    }

    /// Like [`Self::call`], for a caller that may drop it: `may_have_executed` says whether a leader was lost
    /// that had the request, and no other has answered it since.
    #[inline(never)]
    pub fn call_noting<'a>(
        &'a self,
        group: &'a GroupName,
        context: &'a CallContext,
        request: &'a GroupRequest,
        until: Instant,
        may_have_executed: &'a AtomicBool,
    ) -> BoxFuture<'a, Result<GroupResponse, CallFailed>> {
        Box::pin(async move {
            self.reach(&self.execution(group, context, request), until, may_have_executed).await
        })
    }

    pub(crate) fn execution<'a>(
        &'a self,
        group: &'a GroupName,
        context: &'a CallContext,
        request: &'a GroupRequest,
    ) -> Execution<'a> {
        let (local, links, topology) = (&*self.local, &*self.links, &*self.topology);
        Execution {
            group,
            context,
            request,
            local,
            links,
            topology,
            admitted: &[],
            paced_ms: AtomicU64::new(0),
        }
    }

    /// Takes an errand to the leader of its group, whoever that is and becomes, until `until`.
    pub(crate) async fn reach<E: Errand>(
        &self,
        errand: &E,
        until: Instant,
        may_have_executed: &AtomicBool,
    ) -> Result<E::Answer, CallFailed> {
        let (group, began) = (errand.group(), Instant::now());
        let mut denial: Option<Denial> = None;
        let (mut hops, mut withheld) = (0, None);
        loop {
            let cluster = self.cluster(until).await?;
            let Some(view) = cluster.groups.get(group).or_else(|| errand.standby()) else {
                return Err(CallFailed::UnknownGroup { group: group.to_string() });
            };
            // Subscribed before the target is chosen, so that no news is missed between the two.
            let mut news = News::of(self, group);
            if Instant::now() >= until {
                return Err(gave_up(group, began, may_have_executed.load(Ordering::Relaxed), withheld));
            }
            if began.elapsed() > DOUBT_AFTER {
                self.leaders.forget_unconfirmed(group);
            }
            let known = self.leaders.get(group);
            let Some((target, node)) = self.choose(view, known, denial.as_ref()) else {
                Box::pin(async {
                    let _watch = self.watch(view, None, Duration::from_millis(PACE_MS_MIN));
                    self.pace(&mut news, until).await;
                })
                .await;
                continue;
            };
            let attempt = match target {
                Target::Here => {
                    timeout_at(until, errand.here()).await.map(|answer| answer.map_err(Failed::NotExecuted))
                }
                Target::Member(member) => {
                    // Boxed, so that a request at the leader does not carry the room for it.
                    Box::pin(timeout_at(until, self.there(errand, view, member, known.term, &mut news))).await
                }
            };
            let not_executed = match attempt {
                Err(_) => return Err(gave_up(group, began, true, None)),
                Ok(Ok(response)) => {
                    may_have_executed.store(false, Ordering::Relaxed);
                    return Ok(response);
                }
                Ok(Err(Failed::Abandoned)) => {
                    may_have_executed.store(true, Ordering::Relaxed);
                    continue;
                }
                Ok(Err(Failed::NotExecuted(not_executed))) => not_executed,
                Ok(Err(Failed::Link(error))) => {
                    debug!(%group, %node, %error, "forwarding failed");
                    match error {
                        LinkError::Full { .. } => {
                            return Err(CallFailed::Overloaded { limit: error.to_string() });
                        }
                        LinkError::Lost { .. } => may_have_executed.store(true, Ordering::Relaxed),
                        LinkError::Connect { .. } => {}
                    }
                    // What made this node the target may be older than its death.
                    self.leaders.denied(group, node, known.term);
                    NotExecuted::NotHosted
                }
            };
            denial = Some(Denial { node, known, lapses: Instant::now() + DENIAL_LASTS });
            withheld = None;
            match not_executed {
                NotExecuted::Withheld { reason } => withheld = Some(reason),
                NotExecuted::NotLeader { leader, term } => {
                    self.leaders.denied(group, node, term);
                    self.leaders.learn(group, Leadership { term, leader });
                    if leader.is_some_and(|leader| leader != node) && hops < HOPS_MAX {
                        hops += 1;
                        continue;
                    }
                }
                NotExecuted::OutcomeUnknown { detail } => {
                    debug!(%group, %node, detail, "the outcome is unknown; retrying");
                    may_have_executed.store(true, Ordering::Relaxed);
                }
                NotExecuted::Overloaded { limit } => return Err(CallFailed::Overloaded { limit }),
                NotExecuted::DeadlinePassed => return Err(CallFailed::DeadlinePassed),
                NotExecuted::NotHosted | NotExecuted::Stopping => {}
            }
            hops = 0;
            Box::pin(self.pace(&mut news, until)).await;
        }
    }

    /// The leader, as far as anybody said, unless it has just denied that. Nobody else gets the
    /// request: while there is no leader, thousands of held requests would go round the members.
    fn choose<'a>(
        &self,
        view: &'a GroupView,
        known: Leadership,
        denial: Option<&Denial>,
    ) -> Option<(Target<'a>, NodeId)> {
        let node = known.leader.or(view.leader_hint)?;
        if denial.is_some_and(|denial| {
            denial.node == node && denial.known == known && Instant::now() < denial.lapses
        }) {
            return None;
        }
        if self.local.node() == Some(node) {
            return Some((Target::Here, node));
        }
        let member = view.members.iter().find(|member| member.node == node)?;
        Some((Target::Member(member), node))
    }

    pub(crate) fn hosts(&self, group: &GroupName) -> bool {
        self.local.hosts(group)
    }

    pub(crate) fn is_this_node(&self, node: NodeId) -> bool {
        self.local.node() == Some(node)
    }

    pub(crate) fn node(&self) -> Option<NodeId> {
        self.local.node()
    }

    /// Probes another node. Returns `None` if it is silent.
    pub(crate) async fn ask_for_leaders(&self, member: &MemberView) -> Option<LeadersResponse> {
        self.probes.ask(member).await
    }

    /// Whether a node is there. This node always counts as serving.
    pub(crate) async fn answers(&self, member: &MemberView) -> Probed {
        if self.is_this_node(member.node) {
            return Probed::Serving;
        }
        let Some(answer) = self.ask_for_leaders(member).await else { return Probed::Silent };
        let probed = if answer.draining { Probed::Draining } else { Probed::Serving };
        let Some(cluster) = self.topology.cluster() else { return probed };
        for told in answer.leaders {
            if let Some((group, _)) = cluster.groups.get_key_value(told.group.as_str()) {
                self.leaders.learn_level(group, FeatureLevel::new(told.feature_level));
                if !self.local.hosts(group) {
                    self.leaders
                        .learn(group, Leadership { term: Term(told.term), leader: told.leader.map(NodeId) });
                }
            }
        }
        probed
    }

    /// Whether every member of the group knows what came with `level`. Its members are asked unless it is
    /// known here.
    pub(crate) async fn all_know(&self, group: &GroupView, level: FeatureLevel) -> bool {
        if self.leaders.feature_level(&group.name) < level {
            join_all(group.members.iter().map(|member| self.answers(member))).await;
        }
        self.leaders.feature_level(&group.name) >= level
    }

    /// Whether a term newer than `term` begins before `until`.
    pub(crate) async fn is_led_anew(&self, group: &GroupName, term: Term, until: Instant) -> bool {
        loop {
            let mut news = News::of(self, group);
            if self.leaders.get(group).term > term {
                return true;
            }
            tokio::select! {
                () = news.arrives() => {}
                () = sleep_until(until) => return false,
            }
        }
    }

    async fn pace(&self, news: &mut News, until: Instant) {
        let stagger = self.pauses.fetch_add(7, Ordering::Relaxed) % (PACE_MS_MAX - PACE_MS_MIN + 1);
        let pause = Duration::from_millis(PACE_MS_MIN + stagger);
        tokio::select! {
            () = news.arrives() => {}
            () = sleep_until(until.min(Instant::now() + pause)) => {}
        }
    }

    async fn there<E: Errand>(
        &self,
        errand: &E,
        view: &GroupView,
        member: &MemberView,
        known_term: Term,
        news: &mut News,
    ) -> Result<E::Answer, Failed> {
        let answer = errand.there(member);
        tokio::pin!(answer);
        let mut watch = None;
        loop {
            let patience = errand.suspect_after();
            tokio::select! {
                biased;
                answer = &mut answer => return answer,
                () = news.arrives() => {
                    let now_known = self.leaders.get(&view.name);
                    if now_known.term > known_term && now_known.leader.is_some_and(|leader| leader != member.node) {
                        break;
                    }
                }
                // The leader may have announced a delay in the meantime.
                () = tokio::time::sleep(patience), if watch.is_none() => if errand.suspect_after() <= patience {
                    watch = Some(self.watch(view, Some(member.node), patience));
                },
            }
        }
        match errand.grace() {
            // Even a timeout of zero waits for the timer's next tick.
            Duration::ZERO => Err(Failed::Abandoned),
            grace => timeout(grace, answer).await.unwrap_or(Err(Failed::Abandoned)),
        }
    }

    /// Has the other members asked who leads; what they say arrives as news.
    fn watch(&self, view: &GroupView, suspect: Option<NodeId>, interval: Duration) -> Watch<'_> {
        let is_asked = |member: &&MemberView| Some(member.node) != suspect && !self.is_this_node(member.node);
        self.probes.watch(&view.name, view.members.iter().filter(is_asked), interval)
    }
}

fn gave_up(
    group: &GroupName,
    began: Instant,
    may_have_executed: bool,
    withheld: Option<String>,
) -> CallFailed {
    let (group, waited) = (group.clone(), began.elapsed());
    if may_have_executed {
        CallFailed::NoAnswer { group, waited }
    } else {
        CallFailed::NoLeader { group, waited, withheld }
    }
}

/// Anything that may change who leads one group.
struct News {
    local: Option<watch::Receiver<Leadership>>,
    heard: watch::Receiver<u64>,
    topology: watch::Receiver<u64>,
}

impl News {
    fn of(caller: &GroupCaller, group: &GroupName) -> Self {
        let mut news = Self {
            local: caller.local.leadership(group),
            heard: caller.leaders.changes(),
            topology: caller.topology.changes(),
        };
        // A receiver cloned from one that never looked would call everything news, again and again.
        if let Some(local) = &mut news.local {
            local.mark_unchanged();
        }
        news.topology.mark_unchanged();
        news
    }

    async fn arrives(&mut self) {
        let local = async {
            match &mut self.local {
                Some(local) => or_never(local.changed()).await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            () = local => {}
            () = or_never(self.heard.changed()) => {}
            () = or_never(self.topology.changed()) => {}
        }
    }
}

/// A closed source brings no news any more; it must not look like a stream of them.
async fn or_never<E>(change: impl Future<Output = Result<(), E>>) {
    if change.await.is_err() {
        std::future::pending::<()>().await;
    }
}
