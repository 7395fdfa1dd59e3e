//! Request and reply: a producer waits for what a consumer answers to its message.
//!
//! ```text
//! asker ── 310 with REPLY_TO_CLIENT ──► an ordinary message, with CLUSTER added ──► consumer
//! asker ◄── 326 ── the node that it is connected to ◄── any node ◄── 325 ── consumer
//! ```
//!
//! The consumer sends its answer to the topic `<cluster>_REPLY_TOPIC`, which has a route and holds nothing: an answer
//! is worth something to who waits for it, and only as long as that one waits.
//!
//! | | |
//! |---|---|
//! | the asker is connected nowhere any more | 1, and the consumer's client tries again |
//! | it waits no more | its client says so, and the consumer hears it |

use std::time::Duration;

use ledgermq_common::GroupName;
use ledgermq_common::names::excerpt;
use ledgermq_proto::admin::AskClientRequest;
use ledgermq_remoting::codes::{request, response};
use ledgermq_remoting::frame::{Ext, Frame};
use ledgermq_remoting::headers::{Header as _, Names, PushReplyFields, SendAnswer, SendRequest};
use ledgermq_remoting::record::Properties;

use crate::Front;
use crate::administration::Command;
use crate::connection::{ANSWER_TIME, Connection};
use crate::messages::{REGION, signed};
use crate::refusal::Refusal;
use crate::topic_config::is_of_version_5;

const REPLY_TOPIC_SUFFIX: &str = "_REPLY_TOPIC";
/// As long as RocketMQ waits for the asker; the consumer's client waits 3 s.
const ASKER_TIME: Duration = Duration::from_millis(2_500);

pub fn reply_topic(cluster: &str) -> String {
    format!("{cluster}{REPLY_TOPIC_SUFFIX}")
}

pub fn is_reply_topic(cluster: &str, topic: &str) -> bool {
    topic.strip_suffix(REPLY_TOPIC_SUFFIX) == Some(cluster)
}

/// 324 and 325.
pub async fn reply(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let names = if request.code == request::SEND_REPLY_MESSAGE { Names::Words } else { Names::Letters };
    let mut header = SendRequest::read_as(names, &request.ext)?;
    let mut properties = Properties::parse(header.properties.as_deref().unwrap_or_default())?;
    properties.set(Properties::PUSH_REPLY_TIME, &front.edge().router().now().get().to_string())?;
    if is_of_version_5(request) {
        properties.set(Properties::REGION, REGION)?;
        properties.set(Properties::TRACE_ON, "true")?;
    }
    header.properties = Some(properties.wire_text()?.to_owned());
    let asker = properties.get(Properties::REPLY_TO_CLIENT).unwrap_or_default();
    if asker.is_empty() {
        let remark = format!(
            "property {} is missing, so the message is not a reply to a request",
            Properties::REPLY_TO_CLIENT
        );
        return Err(Refusal::new(response::MESSAGE_ILLEGAL, remark));
    }
    let broker = front.broker().ok_or_else(|| Refusal::unsupported(request))?;

    let mut ext = Ext::default();
    header.write(&mut ext);
    let times = PushReplyFields {
        born_host: connection.peer().to_string(),
        store_host: front.store_host(group, connection).to_string(),
        store_ms: signed(front.edge().router().now().get()),
    };
    times.write(&mut ext);
    let question = AskClientRequest {
        group: group.to_string(),
        client_id: asker.to_owned(),
        code: request::PUSH_REPLY_MESSAGE_TO_CLIENT,
        fields: ext.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect(),
        body: request.body.clone(),
        only_by_this_node: false,
    };
    // An asker is connected to the broker groups of its own topics, which need not be that of the answer.
    let context = connection.context(request, ANSWER_TIME);
    let admin = Command::new(&broker.admin, &context, request).query()?;
    let cluster = front.edge().router().cluster(&context).await?;
    let others = cluster.groups.keys().filter(|other| *other != group);
    for group in std::iter::once(group).chain(others) {
        let question = AskClientRequest { group: group.to_string(), ..question.clone() };
        if let Some(answer) = admin.ask_client(question, ASKER_TIME).await? {
            if answer.code != response::SUCCESS {
                return Err(Refusal::new(response::SYSTEM_ERROR, answer.remark));
            }
            let sent = SendAnswer {
                message_id: "0".to_owned(),
                queue_id: header.queue_id.max(0),
                ..SendAnswer::default()
            };
            return Ok(request.answer(response::SUCCESS).with_header(&sent));
        }
    }
    let remark = format!("the requesting client {} is no longer connected", excerpt(asker));
    Err(Refusal::new(response::SYSTEM_ERROR, remark))
}
