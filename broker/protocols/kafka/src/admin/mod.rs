//! Kafka's administration of topics, users and the cluster. Every change runs inside `AdminService::change`, which
//! authorizes and audits it.

pub(crate) mod acls;
mod bindings;
mod configs;
pub(crate) mod quotas;
pub(crate) mod replicas;
pub(crate) mod scram;
mod settings;
mod topics;

use futures_util::future::join_all;
use ledgermq_admin::{Change, Cluster, Error, ErrorKind};
use ledgermq_common::TopicName;
use ledgermq_common::audit::{AuditEvent, Value, fields};
use ledgermq_edge::policy::users::Intent;
use ledgermq_kafka::{DescribeClusterBroker, DescribeClusterRequest, DescribeClusterResponse, ErrorCode};

pub(crate) use self::configs::{
    alter_configs, describe_configs, incremental_alter_configs, list_config_resources,
};
pub(crate) use self::topics::{create_partitions, create_topics, delete_records, delete_topics};
use crate::{Call, names};

/// The items of one request that are in progress together.
const CONCURRENT_ITEMS: usize = 16;
const BROKER_ENDPOINTS: i8 = 1;

/// Why an item of a request failed.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Failure {
    code: ErrorCode,
    message: String,
}

impl Failure {
    pub fn new(code: ErrorCode, message: impl Into<String>) -> Self {
        Self { code, message: message.into() }
    }

    /// `invalid` is the request's code for an invalid argument.
    fn of(error: Error, invalid: ErrorCode) -> Self {
        let code = match error.kind {
            ErrorKind::InvalidArgument => invalid,
            ErrorKind::NotFound => ErrorCode::UNKNOWN_TOPIC_OR_PARTITION,
            ErrorKind::AlreadyExists => ErrorCode::TOPIC_ALREADY_EXISTS,
            ErrorKind::PermissionDenied => ErrorCode::TOPIC_AUTHORIZATION_FAILED,
            ErrorKind::FailedPrecondition | ErrorKind::Unsupported => ErrorCode::POLICY_VIOLATION,
            ErrorKind::DeadlineExceeded | ErrorKind::Aborted | ErrorKind::Overloaded => {
                ErrorCode::REQUEST_TIMED_OUT
            }
            ErrorKind::Internal => ErrorCode::UNKNOWN_SERVER_ERROR,
        };
        Self::new(code, error.message)
    }

    /// For a request about the cluster or its users.
    fn of_cluster(error: Error) -> Self {
        match error.kind {
            ErrorKind::PermissionDenied => Self::new(ErrorCode::CLUSTER_AUTHORIZATION_FAILED, error.message),
            ErrorKind::NotFound => Self::new(ErrorCode::INVALID_REQUEST, error.message),
            _ => error.into(),
        }
    }
}

/// Without a message, clients show their own text for the code.
impl From<ErrorCode> for Failure {
    fn from(code: ErrorCode) -> Self {
        Self::new(code, "")
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::of(error, ErrorCode::INVALID_REQUEST)
    }
}

/// The code and the message of a response.
pub(crate) fn status<T>(outcome: &Result<T, Failure>) -> (ErrorCode, Option<String>) {
    outcome.as_ref().err().map_or((ErrorCode::NONE, None), |failure| {
        (failure.code, Some(failure.message.clone()).filter(|text| !text.is_empty()))
    })
}

/// Authorizes an intent on a topic, and then validates its name. `invalid` is the code for a name that no topic can
/// have.
fn topic_for<'r>(
    call: &Call,
    name: &'r str,
    intent: fn(&'r str) -> Intent<'r>,
    invalid: ErrorCode,
) -> Result<TopicName, Failure> {
    let authorized = call.authorize(&call.context_to(intent(name)), intent(name));
    authorized.map_err(|refused| Failure::new(ErrorCode::TOPIC_AUTHORIZATION_FAILED, refused.message))?;
    names::topic(name).map_err(|why| Failure::new(invalid, why))
}

/// Authorizes an intent on the cluster.
fn cluster_for(call: &Call, intent: Intent<'_>) -> Result<Cluster, Failure> {
    let authorized = call.edge().guard().authorize(&call.context, [intent]).map_err(Error::from);
    authorized.and_then(|()| call.admin().query(&call.context, &[intent])).map_err(Failure::of_cluster)
}

/// As [`cluster_for`], for a request that Kafka rejects when it has no authorizer.
fn users_for(call: &Call, intent: Intent<'_>) -> Result<Cluster, Failure> {
    if !call.edge().guard().is_on() {
        return Err(Failure::new(
            ErrorCode::SECURITY_DISABLED,
            "access.mode is disabled, so no ACL has an effect",
        ));
    }
    cluster_for(call, intent)
}

/// Authorizes a change of the cluster, and runs it between its audit events.
pub(crate) async fn audited<T, F: Future<Output = Result<T, Error>>>(
    call: &Call,
    api: &str,
    intent: Intent<'_>,
    parameters: Value,
    steps: impl FnOnce(Change) -> F,
) -> Result<T, Error> {
    call.edge().guard().authorize(&call.context, [intent])?;
    call.admin().change(&call.context, &[intent], event(api, intent, parameters), steps).await
}

/// Runs the items of a request, a few at a time, and returns their results in order.
pub(crate) async fn each<'a, T, F: Future>(items: &'a [T], run: impl Fn(&'a T) -> F) -> Vec<F::Output> {
    let mut results = Vec::new();
    for some in items.chunks(CONCURRENT_ITEMS) {
        let running: Vec<F> = some.iter().map(&run).collect();
        results.extend(join_all(running).await);
    }
    results
}

/// The audit event of a request.
pub(crate) fn event(api: &str, intent: Intent<'_>, parameters: Value) -> AuditEvent {
    AuditEvent::new(&format!("kafka {api}"), &intent.resource(), fields(parameters))
}

/// What the caller may do, as bits numbered by Kafka's ACL operations.
pub(crate) mod operations {
    use ledgermq_edge::policy::users::Intent;

    use crate::Call;

    const READ: u8 = 3;
    const DELETE: u8 = 6;
    const ALTER: u8 = 7;
    const DESCRIBE: u8 = 8;
    const DESCRIBE_CONFIGS: u8 = 10;

    pub(crate) fn of_group(call: &Call, group: &str) -> i32 {
        bits(
            call,
            [
                (READ, Intent::Participate(group)),
                (DELETE, Intent::DeleteGroup(group)),
                (DESCRIBE, Intent::ListMembers(group)),
            ],
        )
    }

    pub(super) fn of_cluster(call: &Call) -> i32 {
        bits(
            call,
            [
                (ALTER, Intent::OperateCluster),
                (DESCRIBE, Intent::InspectCluster),
                (DESCRIBE_CONFIGS, Intent::InspectCluster),
            ],
        )
    }

    fn bits(call: &Call, operations: [(u8, Intent<'_>); 3]) -> i32 {
        operations.into_iter().filter(|(_, intent)| call.sees(*intent)).map(|(bit, _)| 1 << bit).sum()
    }
}

/// Needs no permission, because Metadata tells the same.
pub(crate) async fn describe_cluster(
    call: &Call,
    request: DescribeClusterRequest,
) -> DescribeClusterResponse {
    let failed = |error_code, message: &str| DescribeClusterResponse {
        error_code,
        error_message: Some(message.to_owned()),
        ..Default::default()
    };
    if request.endpoint_type != BROKER_ENDPOINTS {
        return failed(
            ErrorCode::MISMATCHED_ENDPOINT_TYPE,
            "the cluster has no controller endpoints; use --bootstrap-server",
        );
    }
    let Some(cluster) = call.cluster().await else {
        return failed(ErrorCode::REQUEST_TIMED_OUT, "this node does not know the cluster yet; retry");
    };
    let fenced = cluster.fenced.into_iter().filter(|_| request.include_fenced_brokers).map(|of| (of, true));
    let brokers = cluster.brokers.into_iter().map(|of| (of, false)).chain(fenced);
    let brokers = brokers.map(|(of, is_fenced)| DescribeClusterBroker {
        is_fenced,
        broker_id: of.id,
        host: of.host,
        port: of.port,
        rack: of.rack,
    });
    let with_operations = request.include_cluster_authorized_operations;
    DescribeClusterResponse {
        cluster_id: cluster.id,
        controller_id: cluster.controller.id,
        brokers: brokers.collect(),
        cluster_authorized_operations: if with_operations { operations::of_cluster(call) } else { i32::MIN },
        ..Default::default()
    }
}
