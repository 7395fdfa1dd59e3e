//! The calls of KEDA, which has its password in the trigger.

use std::collections::BTreeMap;

use bytes::BufMut as _;
use ledgermq::cluster::Member;
use prost::Message as _;

use crate::administration::verdict;
use crate::caller::{Answer, Caller, Proof};
use crate::principals::{Kind, Site};
use crate::table::{Audience, Needs, Row, Table};

const SERVICE: &str = include_str!("../../../broker/protocols/keda/scaler.proto");
const READ_BACKLOG: Needs = &[("Topic:orders", "Sub,Get"), ("Group:billing", "Sub,Get")];

#[derive(prost::Message)]
struct Trigger {
    #[prost(btree_map = "string, string", tag = "3")]
    metadata: BTreeMap<String, String>,
}

#[derive(prost::Message)]
struct MetricsRequest {
    #[prost(message, optional, tag = "1")]
    trigger: Option<Trigger>,
}

async fn call(caller: Caller, method: &str) -> Answer {
    let mut metadata = vec![("topic", "orders"), ("consumerGroup", "billing")];
    if let Proof::Password(secret) = &caller.credential.proof {
        metadata.extend([("accessKey", caller.credential.name.as_str()), ("secretKey", secret.as_str())]);
    }
    let trigger =
        Trigger { metadata: metadata.into_iter().map(|(key, value)| (key.into(), value.into())).collect() };
    let message = match method {
        "GetMetrics" => MetricsRequest { trigger: Some(trigger) }.encode_to_vec(),
        _ => trigger.encode_to_vec(),
    };
    let mut body = vec![0];
    body.put_u32(message.len().try_into().unwrap());
    body.extend(message);
    let request = http::Request::builder().method("POST").header("content-type", "application/grpc");
    let response =
        caller.http(request, &format!("/externalscaler.ExternalScaler/{method}"), body.into()).await?;
    // Only an error has its status in the headers.
    let Some(status) = tonic::Status::from_header_map(response.headers()) else { return Ok(()) };
    verdict(&status)?;
    panic!("{method}: {status}")
}

pub fn table(site: &Site) -> Table {
    let row = |method: &'static str, needs| Row::new(method, needs, move |caller| call(caller, method));
    let methods = SERVICE.lines().filter_map(|line| line.trim().strip_prefix("rpc ")?.split('(').next());
    Table {
        name: "KEDA".to_owned(),
        address: site.secured.cluster.access_point(Member::Broker(1)).unwrap(),
        kinds: &[Kind::Password, Kind::Certificate],
        authenticates_once: false,
        operations: methods.map(str::to_owned).collect(),
        rows: vec![
            row("IsActive", READ_BACKLOG),
            row("StreamIsActive", READ_BACKLOG),
            row("GetMetrics", READ_BACKLOG),
            // It only repeats the trigger.
            row("GetMetricSpec", &[]).open_to(Audience::Everybody),
        ],
        action: str::to_owned,
        unrecorded: &[],
    }
}
