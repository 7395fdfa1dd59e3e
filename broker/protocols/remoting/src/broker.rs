//! What clients ask a broker: always of the one broker group whose port they use.
//!
//! | Code | Answer |
//! |---|---|
//! | 10, 310, 320 sends | [`produce`](crate::produce), which the [connection](crate::connection) calls itself |
//! | 11, 361 pulls, 14, 29, 30, 31 offsets | [`consume`] |
//! | 15 commits | [`commits`] |
//! | 34 to 36, 38, 41, 42 | what consumers share ([`members`]) |
//! | what administrators ask | [`administration`] |
//! | 37 the end of a transaction | [`transactions`] |
//! | 324, 325 an answer to a message | [`reply`] |
//! | 400 how a consumer is to consume | [`assignment`] |
//! | 200050 to 200054, 200151 messages that are handed out | [`pop`]; 200050 by way of the [connection](crate::connection), which says whether its answer was written |
//! | 370 a delayed message is taken back | [`recall`] |
//! | 46 may a consumer filter like this? | done, or 23 with what is wrong |

use ledgermq_common::GroupName;
use ledgermq_edge::request::OffsetQuery;
use ledgermq_remoting::codes::request;
use ledgermq_remoting::frame::Frame;

use crate::connection::Connection;
use crate::refusal::Refusal;
use crate::{
    Front, administration, assignment, builtin, commits, consume, members, pop, recall, reply, transactions,
};

pub(crate) async fn answer(
    front: &Front,
    group: &GroupName,
    connection: &Connection,
    request: &Frame,
) -> Result<Frame, Refusal> {
    builtin::prepare_read(front, group, connection, request).await?;
    match request.code {
        request::HEART_BEAT => members::heartbeat(front, group, connection, request).await,
        request::UNREGISTER_CLIENT => members::unregister(front, group, connection, request).await,
        request::GET_CONSUMER_LIST_BY_GROUP => members::list(front, group, connection, request).await,
        request::LOCK_BATCH_MQ | request::UNLOCK_BATCH_MQ => {
            members::locks(front, group, connection, request).await
        }
        request::CONSUMER_SEND_MSG_BACK => members::send_back(front, group, connection, request).await,
        request::PULL_MESSAGE | request::LITE_PULL_MESSAGE => {
            consume::pull(front, group, connection, request).await
        }
        request::QUERY_CONSUMER_OFFSET => consume::committed(front, group, connection, request).await,
        request::UPDATE_CONSUMER_OFFSET => commits::commit(front, group, connection, request).await,
        request::GET_MAX_OFFSET => consume::end(front, group, connection, request, OffsetQuery::End).await,
        request::GET_MIN_OFFSET => {
            consume::end(front, group, connection, request, OffsetQuery::Beginning).await
        }
        request::SEARCH_OFFSET_BY_TIMESTAMP => consume::at_time(front, group, connection, request).await,
        request::END_TRANSACTION => transactions::end(front, group, connection, request).await,
        request::SEND_REPLY_MESSAGE | request::SEND_REPLY_MESSAGE_V2 => {
            reply::reply(front, group, connection, request).await
        }
        request::ACK_MESSAGE => pop::ack(front, group, connection, request).await,
        request::BATCH_ACK_MESSAGE => pop::ack_many(front, group, connection, request).await,
        request::CHANGE_MESSAGE_INVISIBLETIME => {
            pop::change_invisible(front, group, connection, request).await
        }
        request::NOTIFICATION => pop::look(front, group, connection, request).await,
        request::QUERY_ASSIGNMENT => assignment::assign(front, group, connection, request).await,
        request::RECALL_MESSAGE => recall::recall(front, connection, request).await,
        request::CHECK_CLIENT_CONFIG => consume::check_filter(request),
        _ => administration::answer(front, group, connection, request).await,
    }
}
