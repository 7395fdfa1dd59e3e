//! The requests of Kafka clients, each in its newest version that has topic names.

use bytes::{Buf as _, Bytes, BytesMut};
use ledgermq::cluster::Member;
use ledgermq_kafka::*;
use ledgermq_records::{BatchBuilder, Codec};

use crate::administration::{CHANGE_ACCESS, CHANGE_CLUSTER, LOOK_AT_ACCESS, LOOK_AT_CLUSTER};
use crate::caller::{Answer, CLOSED, Caller, Credential, Proof, Wire};
use crate::messaging::{BROWSE, SEND};
use crate::principals::{Kind, Site};
use crate::table::{Audience, Needs, Row, Table};

const LOOK_UP: Needs = &[("Topic:orders", "Pub,Sub,Get,List")];
const BELONG: Needs = &[("Group:readers", "Sub")];
const DESCRIBE: Needs = &[("Group:readers", "Sub,Get,List")];
const TRANSACT: Needs = &[("TransactionalId:transfer", "Pub")];
const CHANGE_TOPIC: Needs = &[("Topic:made", "Update")];
const DELETE_TOPIC: Needs = &[("Topic:made", "Delete")];
const TOPIC_RESOURCE: i8 = 2;
const BROKER_RESOURCE: i8 = 4;

/// A structure whose other fields have their defaults.
macro_rules! new {
    ($name:ident { $($field:ident: $value:expr),* $(,)? }) => {{
        #[allow(clippy::needless_update, reason = "some have no other fields")]
        let value = $name { $($field: $value,)* ..Default::default() };
        value
    }};
}

async fn exchange<R: Request>(wire: &mut Wire, request: &R) -> Answer<R::Response> {
    let version = match R::API {
        ApiKey::Produce | ApiKey::Fetch => 12,
        ApiKey::OffsetCommit | ApiKey::OffsetFetch => 9,
        ApiKey::TxnOffsetCommit => 5,
        other => *other.versions().end(),
    };
    wire.write(&encode_request(request, version, 1, "tester")).await?;
    let frame = |input: &mut BytesMut| {
        let length = LENGTH_BYTES + input.get(..LENGTH_BYTES)?.get_u32() as usize;
        (input.len() >= length).then(|| input.split_to(length).freeze().slice(LENGTH_BYTES..))
    };
    Ok(decode_response::<R>(wire.read(frame).await?, version).unwrap().1)
}

/// Returns the lifetime of the session in milliseconds.
async fn authenticate(wire: &mut Wire, credential: &Credential) -> Answer<i64> {
    let (mechanism, message) = match &credential.proof {
        Proof::Password(secret) => ("PLAIN", format!("\0{}\0{secret}", credential.name)),
        Proof::Token(token) => ("OAUTHBEARER", format!("n,,\u{1}auth=Bearer {token}\u{1}\u{1}")),
        Proof::None | Proof::Certificate(_) => return Ok(0),
    };
    // A client retries after a closed connection, so that is no way to reject a credential.
    let unanswered = |why| format!("SASL got no response: {why}");
    let chosen =
        exchange(wire, &SaslHandshakeRequest { mechanism: mechanism.into() }).await.map_err(unanswered)?;
    assert_eq!(chosen.error_code, ErrorCode::NONE);
    let done =
        exchange(wire, &SaslAuthenticateRequest { auth_bytes: message.into() }).await.map_err(unanswered)?;
    match done.error_code {
        ErrorCode::NONE => Ok(done.session_lifetime_ms),
        ErrorCode::SASL_AUTHENTICATION_FAILED => Err(done.error_message.unwrap()),
        other => panic!("{other:?}"),
    }
}

/// Returns the response, unless any of its error codes is a denial.
pub async fn call<R: Request>(caller: &Caller, request: &R) -> Answer<R::Response> {
    let mut wire = caller.wire(async |wire| authenticate(wire, &caller.credential).await.map(drop)).await?;
    let response = exchange(&mut wire, request).await?;
    let text = format!("{response:?}");
    text.split(' ')
        .find(|word| word.ends_with("_AUTHORIZATION_FAILED"))
        .map_or(Ok(response), |code| Err(code.into()))
}

fn row<R: Request>(needs: Needs, request: R) -> Row {
    Row::new(R::API.name(), needs, move |caller| {
        let request = request.clone();
        async move { call(&caller, &request).await.map(drop) }
    })
}

pub fn fetch(topic: &str, fetch_offset: i64, max_wait_ms: i32) -> FetchRequest {
    let partitions = vec![FetchPartition { fetch_offset, partition_max_bytes: 1_024, ..Default::default() }];
    let topics = vec![new!(FetchTopic { topic: topic.to_owned(), partitions: partitions })];
    FetchRequest { max_wait_ms, min_bytes: 1, topics, ..Default::default() }
}

pub fn produce() -> ProduceRequest {
    let mut batch = BatchBuilder::with_capacity(0);
    batch.push(0, 1_700_000_000_000, None, Some(&b"paid"[..]), std::iter::empty());
    let records = Some(batch.finish(Codec::None).0.bytes().clone());
    let topic = TopicProduceData {
        name: orders(),
        partition_data: vec![PartitionProduceData { index: 0, records }],
        ..Default::default()
    };
    ProduceRequest { transactional_id: None, acks: -1, timeout_ms: 30_000, topic_data: vec![topic] }
}

fn metadata() -> MetadataRequest {
    new!(MetadataRequest { topics: Some(vec![new!(MetadataRequestTopic { name: Some(orders()) })]) })
}

pub fn commit() -> OffsetCommitRequest {
    let topics = vec![new!(OffsetCommitRequestTopic { name: orders(), partitions: one() })];
    OffsetCommitRequest { group_id: readers(), topics, ..Default::default() }
}

fn acl_of_kafka() -> AclCreation {
    let (principal, host) = ("User:kafka".to_owned(), "*".to_owned());
    new!(AclCreation {
        resource_type: TOPIC_RESOURCE,
        resource_name: made(),
        principal: principal,
        host: host,
        operation: 3,
        permission_type: 3
    })
}

fn acls_of_kafka() -> DescribeAclsRequest {
    let principal = Some("User:kafka".to_owned());
    new!(DescribeAclsRequest {
        resource_type_filter: 1,
        principal_filter: principal,
        operation: 1,
        permission_type: 1
    })
}

fn orders() -> String {
    "orders".to_owned()
}

fn made() -> String {
    "made".to_owned()
}

fn readers() -> String {
    "readers".to_owned()
}

fn transfer() -> String {
    "transfer".to_owned()
}

fn one<T: Default>() -> Vec<T> {
    vec![T::default()]
}

#[rustfmt::skip]
fn rows() -> Vec<Row> {
    let describe_configs = |resource_type, name: &str| new!(DescribeConfigsRequest {
        resources: vec![DescribeConfigsResource { resource_type, resource_name: name.into(), configuration_keys: None }],
    });
    let (setting, value) = (|| "retention.ms".to_owned(), || Some("60000".to_owned()));
    vec![
        row(LOOK_UP, metadata()),
        row(&[], ApiVersionsRequest::default()).open_to(Audience::Everybody),
        row(&[], SaslHandshakeRequest { mechanism: "PLAIN".into() }).open_to(Audience::Everybody),
        // It comes first on every connection with a password or a token.
        Row::new("SaslAuthenticate", &[], |caller| async move {
            call(&caller.on_new_connection(), &DescribeClusterRequest::default()).await.map(drop)
        }),
        // Lists omit what the caller may not see.
        row(&[], new!(MetadataRequest { topics: None })),
        row(&[], ListGroupsRequest::default()),
        row(&[], ListTransactionsRequest::default()),
        row(&[], DescribeClusterRequest::default()),

        row(SEND, produce()),
        row(&[("Topic:orders", "Sub")], fetch("orders", 0, 0)),
        row(BROWSE, new!(ListOffsetsRequest { topics: vec![ListOffsetsTopic { name: orders(), partitions: one() }] })),
        row(BROWSE, new!(OffsetForLeaderEpochRequest {
            topics: vec![OffsetForLeaderTopic { topic: orders(), partitions: one() }],
        })),

        row(DESCRIBE, new!(FindCoordinatorRequest { coordinator_keys: vec![readers()] })),
        row(BELONG, new!(JoinGroupRequest {
            group_id: readers(), session_timeout_ms: 6_000, protocol_type: "consumer".into(), member_id: "gone".into(),
            protocols: vec![JoinGroupRequestProtocol { name: "range".into(), metadata: Bytes::new() }],
        })),
        row(BELONG, new!(SyncGroupRequest { group_id: readers(), member_id: "gone".into() })),
        row(BELONG, new!(HeartbeatRequest { group_id: readers(), member_id: "gone".into() })),
        row(BELONG, new!(LeaveGroupRequest {
            group_id: readers(), members: vec![new!(MemberIdentity { member_id: "gone".into() })],
        })),
        row(&[("Topic:orders", "Sub"), ("Group:readers", "Sub")], commit()),
        row(&[("Topic:orders", "Pub,Sub,Get"), ("Group:readers", "Sub,Get")], new!(OffsetFetchRequest {
            groups: vec![new!(OffsetFetchRequestGroup {
                group_id: readers(),
                topics: Some(vec![new!(OffsetFetchRequestTopics { name: orders(), partition_indexes: one() })]),
            })],
        })),
        row(DESCRIBE, new!(DescribeGroupsRequest { groups: vec![readers()] })),
        row(&[("Topic:orders", "Sub"), ("Group:readers", "Delete")], OffsetDeleteRequest {
            group_id: readers(), topics: vec![OffsetDeleteRequestTopic { name: orders(), partitions: one() }],
        }),
        row(&[("Group:readers", "Delete")], DeleteGroupsRequest { groups_names: vec![readers()] }),

        row(&[("Topic:made", "Create")], new!(CreateTopicsRequest {
            topics: vec![new!(CreatableTopic { name: made(), num_partitions: 1, replication_factor: -1 })],
        })),
        row(CHANGE_TOPIC, new!(CreatePartitionsRequest {
            topics: vec![new!(CreatePartitionsTopic { name: made(), count: 2 })],
        })),
        row(LOOK_UP, describe_configs(TOPIC_RESOURCE, "orders")),
        row(LOOK_AT_CLUSTER, describe_configs(BROKER_RESOURCE, "1")),
        row(CHANGE_TOPIC, new!(AlterConfigsRequest { resources: vec![AlterConfigsResource {
            resource_type: TOPIC_RESOURCE, resource_name: made(),
            configs: vec![AlterableConfig { name: setting(), value: value() }],
        }] })),
        row(CHANGE_TOPIC, new!(IncrementalAlterConfigsRequest { resources: vec![IncrementalAlterConfigsResource {
            resource_type: TOPIC_RESOURCE, resource_name: made(),
            configs: vec![IncrementalAlterableConfig { name: setting(), config_operation: 1, value: None }],
        }] })),
        row(DELETE_TOPIC, new!(DeleteRecordsRequest {
            topics: vec![DeleteRecordsTopic { name: made(), partitions: one() }],
        })),
        row(DELETE_TOPIC, new!(DeleteTopicsRequest { topics: vec![new!(DeleteTopicState { name: Some(made()) })] })),

        // Idempotence needs no permission.
        row(&[], InitProducerIdRequest::default()),
        row(&[("TransactionalId:transfer", "Pub,Get")], new!(FindCoordinatorRequest {
            key_type: 1, coordinator_keys: vec![transfer()],
        })),
        row(TRANSACT, new!(InitProducerIdRequest { transactional_id: Some(transfer()), transaction_timeout_ms: 60_000 })),
        row(&[("TransactionalId:transfer", "Pub"), ("Topic:orders", "Pub")], new!(AddPartitionsToTxnRequest {
            v3_and_below_transactional_id: transfer(),
            v3_and_below_topics: vec![AddPartitionsToTxnTopic { name: orders(), partitions: one() }],
        })),
        row(&[("TransactionalId:transfer", "Pub"), ("Group:readers", "Sub")], new!(AddOffsetsToTxnRequest {
            transactional_id: transfer(), group_id: readers(),
        })),
        row(&[("TransactionalId:transfer", "Pub"), ("Group:readers", "Sub"), ("Topic:orders", "Sub")],
            new!(TxnOffsetCommitRequest {
                transactional_id: transfer(), group_id: readers(),
                topics: vec![new!(TxnOffsetCommitRequestTopic { name: orders(), partitions: one() })],
            })),
        row(TRANSACT, new!(EndTxnRequest { transactional_id: transfer() })),
        row(&[("TransactionalId:transfer", "Pub,Get")], DescribeTransactionsRequest { transactional_ids: vec![transfer()] }),
        row(BROWSE, DescribeProducersRequest {
            topics: vec![DescribeProducersTopicRequest { name: orders(), partition_indexes: one() }],
        }),
        row(CHANGE_CLUSTER, WriteTxnMarkersRequest { markers: vec![new!(WritableTxnMarker {
            topics: vec![WritableTxnMarkerTopic { name: orders(), partition_indexes: one() }],
        })] }),

        row(&[("Topic:orders", "Pub,Sub,Get,List"), ("Group:readers", "Sub")], new!(ConsumerGroupHeartbeatRequest {
            group_id: readers(), member_id: "gone".into(), member_epoch: 1, subscribed_topic_names: Some(vec![orders()]),
        })),
        row(DESCRIBE, new!(ConsumerGroupDescribeRequest { group_ids: vec![readers()] })),
        row(LOOK_UP, new!(DescribeTopicPartitionsRequest { topics: vec![TopicRequest { name: orders() }] })),
        row(LOOK_AT_CLUSTER, ListConfigResourcesRequest::default()),
        row(LOOK_AT_CLUSTER, DescribeLogDirsRequest::default()),
        row(LOOK_AT_CLUSTER, DescribeQuorumRequest::default()),
        row(LOOK_AT_CLUSTER, ListPartitionReassignmentsRequest::default()),
        row(CHANGE_CLUSTER, AlterPartitionReassignmentsRequest::default()),
        row(CHANGE_CLUSTER, ElectLeadersRequest::default()),
        row(LOOK_AT_CLUSTER, DescribeClientQuotasRequest::default()),
        row(CHANGE_CLUSTER, new!(AlterClientQuotasRequest { entries: vec![new!(QuotaAlteration {
            entity: vec![QuotaEntity { entity_type: "user".into(), entity_name: Some("kafka".into()) }],
        })] })),
        row(LOOK_AT_ACCESS, DescribeUserScramCredentialsRequest::default()),
        row(CHANGE_ACCESS, new!(AlterUserScramCredentialsRequest { upsertions: vec![ScramCredentialUpsertion {
            name: "kafka".into(), mechanism: 1, iterations: 4_096, salt: "salt".into(), salted_password: vec![0; 32].into(),
        }] })),
        row(LOOK_AT_ACCESS, acls_of_kafka()),
        row(CHANGE_ACCESS, CreateAclsRequest { creations: vec![acl_of_kafka()] }),
        row(CHANGE_ACCESS, DeleteAclsRequest { filters: vec![acls_of_kafka()] }),
    ]
}

pub async fn table(site: &Site) -> Table {
    let address = site.secured.cluster.kafka_address(Member::Broker(1)).unwrap();
    let served =
        call(&Caller::new(&address, &Credential::NONE), &ApiVersionsRequest::default()).await.unwrap();
    // For a group that does not exist, OffsetDelete says nothing about its topics.
    let root = Caller::new(&address, &Credential::root());
    let is_committed =
        async || call(&root, &commit()).await.unwrap().topics[0].partitions[0].error_code == ErrorCode::NONE;
    site.secured.until("the consumer group", is_committed).await;
    let name = |api: &ApiVersion| ApiKey::from_number(api.api_key).unwrap().name().to_owned();
    Table {
        name: "Kafka".to_owned(),
        address,
        kinds: Kind::ALL,
        authenticates_once: true,
        operations: served.api_keys.iter().map(name).collect(),
        rows: rows(),
        action: |api| format!("kafka {api}"),
        // They never change anything.
        unrecorded: &["AlterPartitionReassignments", "ElectLeaders"],
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_connection_outlives_its_token_only_by_reauthenticating_as_the_same_principal() {
    let site = Site::start(|plan| plan.brokers = 1).await;
    let address = site.secured.cluster.kafka_address(Member::Broker(1)).unwrap();
    for name in ["shop", "other"] {
        site.enrol(name, LOOK_UP, Kind::ALL).await;
    }
    let again = async |caller: &Caller, name: &str| {
        let mut wire = caller.wire(async |_| panic!("the connection is open")).await?;
        authenticate(&mut wire, &site.credential(Kind::Token, name)).await
    };
    let works = async |caller: &Caller| call(caller, &metadata()).await.map(drop);

    let impostor = Caller::new(&address, &site.credential(Kind::Token, "shop"));
    works(&impostor).await.unwrap();
    let why = again(&impostor, "other").await.unwrap_err();
    assert!(why.contains("a connection cannot change its principal"), "{why}");
    assert!(works(&impostor).await.unwrap_err().starts_with(CLOSED));

    // On a busy machine, a short token may expire before it is renewed.
    for lifetime_s in [2, 8, 32] {
        let renewed = Caller::new(&address, &site.expiring(Kind::Token, "shop", lifetime_s));
        let stale = renewed.on_new_connection();
        if works(&renewed).await.is_err() || works(&stale).await.is_err() {
            continue;
        }
        assert!(
            again(&renewed, "shop").await.unwrap() > 60_000,
            "the session lasts as long as the new token"
        );
        site.secured.until("the first token to expire", async || works(&stale).await.is_err()).await;
        assert!(works(&stale).await.unwrap_err().starts_with(CLOSED));
        assert_eq!(works(&renewed).await, Ok(()));
        return;
    }
    panic!("no token was accepted");
}
