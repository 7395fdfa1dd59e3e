//! Requests to the leaders of all broker groups at once, where some may not respond.
//!
//! | A broker group | Result |
//! |---|---|
//! | has no leader, is too slow, fails, or runs an older release | it is unavailable, and later steps skip it |
//! | does not host the topic | it is skipped; the step fails as not found only if all broker groups say so |
//! | rejects the caller or the request | the call fails |

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use ledgermq_common::GroupName;
use ledgermq_edge::request::CallContext;
use ledgermq_proto::admin as wire;
use ledgermq_proto::admin::group_operation::Operation;
use ledgermq_proto::admin::inspection::Kind;
use tokio::time::Instant;

use crate::cluster::FromOutcome;
use crate::{Cluster, Error, ErrorKind, Result};

/// For each step. It outlasts an election.
const STEP_TIMEOUT: Duration = Duration::from_secs(2);

pub struct Survey<'a> {
    cluster: &'a Cluster,
    groups: Vec<GroupName>,
    /// `None`: a step waits until the deadline of the call.
    timeout: Option<Duration>,
    pub failures: BTreeMap<GroupName, Error>,
}

impl<'a> Survey<'a> {
    pub fn new(cluster: &'a Cluster) -> Result<Self> {
        Ok(Self {
            cluster,
            groups: cluster.groups()?,
            timeout: Some(STEP_TIMEOUT),
            failures: BTreeMap::new(),
        })
    }

    /// For a call that needs every broker group.
    pub fn until_deadline(cluster: &'a Cluster) -> Result<Self> {
        Ok(Self { timeout: None, ..Self::new(cluster)? })
    }

    /// Sends each available broker group its operation, if it has one.
    pub async fn ask<T: FromOutcome>(
        &mut self,
        operation: impl Fn(&GroupName) -> Option<Operation>,
    ) -> Result<Vec<(GroupName, T)>> {
        let context = self.cluster.context();
        let deadline =
            self.timeout.map_or(context.deadline, |time| context.deadline.min(Instant::now() + time));
        let cluster = &self.cluster.with_context(CallContext { deadline, ..context.clone() });
        let mut calls = Vec::new();
        for group in self.groups.iter().filter(|group| !self.failures.contains_key(*group)) {
            let Some(operation) = operation(group) else { continue };
            let group = group.clone();
            calls.push(async move {
                let result = cluster.operate::<T>(&group, operation).await;
                (group, result)
            });
        }
        let (mut parts, mut not_found) = (Vec::new(), None);
        for (group, result) in join_all(calls).await {
            match result {
                Ok(part) => parts.push((group, part)),
                Err(error) => match error.kind {
                    ErrorKind::NotFound => not_found = Some(error),
                    ErrorKind::InvalidArgument | ErrorKind::PermissionDenied => return Err(error),
                    _ => drop(self.failures.insert(group, error)),
                },
            }
        }
        not_found.filter(|_| parts.is_empty() && self.failures.is_empty()).map_or(Ok(parts), Err)
    }

    /// Sends every available broker group the same inspection.
    pub async fn inspect(&mut self, kind: Kind) -> Result<Vec<(GroupName, wire::Inspected)>> {
        self.ask(|_| Some(inspection(kind.clone()))).await
    }

    pub fn unavailable(&self) -> Vec<wire::UnavailableGroup> {
        let failures = self.failures.iter();
        failures
            .map(|(group, error)| wire::UnavailableGroup {
                group: group.to_string(),
                reason: error.message.clone(),
            })
            .collect()
    }
}

pub fn inspection(kind: Kind) -> Operation {
    Operation::Inspect(wire::Inspection { kind: Some(kind) })
}
