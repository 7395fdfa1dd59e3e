//! Threads of its own for Raft.
//!
//! A runtime serves its tasks in turn. With twenty thousand requests in it a turn takes longer than
//! an election timeout: heartbeats wait in line behind requests, followers take a busy leader for a dead
//! one, and the election makes the queue longer still. So the replicas, their connections and the peer
//! port run here, and everything that a client can make more of runs on the other runtime; the kernel
//! shares the processor between the two, however long either queue is.
//!
//! | Runs here | Does not |
//! |---|---|
//! | openraft's core, replication, votes, apply | requests of clients |
//! | reading and writing the connections of the peer port | connections that forward requests: they have threads of their own ([`super::peer_port`]), and their requests run with those of clients |

use std::future::Future;

use ledgermq_raft_store::RaftThread;
use tokio::runtime::{Handle, Runtime};
use tokio::task::JoinHandle;

use crate::config::{BrokerConfig, RAFT_THREADS_MAX};

/// Half of the cores are left for requests and the logs' writers.
const CORES_PER_RAFT_THREAD: usize = 2;
const CORES_PER_FORWARDING_THREAD: usize = 4;

pub struct RaftRuntime {
    own: Option<Runtime>,
    /// In place of `own`, if the only thread also writes the log.
    _writing: Option<RaftThread>,
    handle: Handle,
    forwarding: Option<Runtime>,
}

impl RaftRuntime {
    /// With `raft.threads = 0`, everything runs on the runtime that it is made in.
    pub fn start(config: &BrokerConfig) -> std::io::Result<Self> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut started = Self { own: None, _writing: None, handle: Handle::current(), forwarding: None };
        match raft_threads(config, cores) {
            0 => return Ok(started),
            1 if config.raft.inline_writes => {
                started.handle = started._writing.insert(RaftThread::start()?).handle().clone();
            }
            threads => started.handle = started.own.insert(runtime("raft", threads)?).handle().clone(),
        }
        started.forwarding = Some(runtime("forwarding", (cores / CORES_PER_FORWARDING_THREAD).max(1))?);
        Ok(started)
    }

    /// Serves the connections over which other nodes forward requests.
    pub fn forwarding(&self) -> Handle {
        self.forwarding.as_ref().map_or(&self.handle, Runtime::handle).clone()
    }

    /// For what belongs to the runtime it is made in, as a port does.
    pub fn within<T>(&self, make: impl FnOnce() -> T) -> T {
        let _inside = self.handle.enter();
        make()
    }

    pub fn handle(&self) -> Handle {
        self.handle.clone()
    }

    pub fn spawn<F>(&self, task: F) -> JoinHandle<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        self.handle.spawn(task)
    }
}

impl Drop for RaftRuntime {
    fn drop(&mut self) {
        // Whoever drops a broker may be a task: waiting for threads is not allowed there.
        for own in [self.own.take(), self.forwarding.take()].into_iter().flatten() {
            own.shutdown_background();
        }
    }
}

fn runtime(name: &str, threads: usize) -> std::io::Result<Runtime> {
    tokio::runtime::Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_all().build()
}

fn raft_threads(config: &BrokerConfig, cores: usize) -> usize {
    match config.raft.threads {
        1 if config.raft.auto_threads => {
            config.hosted_groups().count().min(cores / CORES_PER_RAFT_THREAD).clamp(1, RAFT_THREADS_MAX)
        }
        threads => threads,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::GroupEntry;

    #[test]
    fn raft_threads_follow_groups_and_cores_unless_they_are_configured() {
        let threads = |groups: u32, cores, configured, auto_threads| {
            let mut config = BrokerConfig::default();
            let group = |id| GroupEntry {
                id,
                name: format!("group-{id}"),
                members: vec![config.node.id],
                standby: false,
                leader_zones: Vec::new(),
            };
            config.groups = (1..=groups).map(group).collect();
            (config.raft.threads, config.raft.auto_threads) = (configured, auto_threads);
            raft_threads(&config, cores)
        };
        assert_eq!(
            [(1, 32), (4, 8), (16, 8), (16, 1), (0, 8)]
                .map(|(groups, cores)| threads(groups, cores, 1, true)),
            [1, 4, 4, 1, 1]
        );
        assert_eq!([threads(4, 8, 1, false), threads(4, 8, 0, true), threads(4, 8, 2, true)], [1, 0, 2]);
    }
}
