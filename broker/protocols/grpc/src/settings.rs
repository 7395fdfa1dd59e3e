//! Telemetry: every Settings command is answered, within a second, whatever the state of the groups.
//!
//! | Rule | Reason |
//! |---|---|
//! | reply has `status` OK and the `pub_sub` case that was sent | Python ignores it, Java fails to start otherwise |
//! | producers get exponential back-off | Node ends its process without it |
//! | consumers get customized back-off | Python knows no other |
//! | `fifo`, batch, polling time, body size always set | taken over unchecked; 0 would stop the client |
//! | push consumers poll for `PUSH_POLLING` | their `close()` waits for the polls under way |
//! | back-off, batches, attempts and repetitions by SDK | [`crate::sdk_rules`] |
//! | `metric.on` false | no collector is configured |
//! | a half-close is answered with OK trailers | an error there ends a Node process |
//! | lite push consumers get `fifo` | the order of a lite topic would end at the SDK's threads |
//! | consumers get `lite_subscription_quota`, `max_lite_topic_size` | SDKs start with a quota of 0 |
//! | writing never waits | Python stops reading after the first reply |
//! | serving any other RPC needs no stream | streams stay away for minutes, in C# for good |
//!
//! | Failure | End of the stream |
//! |---|---|
//! | no client id | one command with the status, then OK |
//! | neither publishing nor subscription, illegal names, too many entries | INVALID_ARGUMENT |
//! | a subscription with an illegal filter | one command with ILLEGAL_FILTER_EXPRESSION, then INVALID_ARGUMENT |
//! | no permission for a topic or the consumer group | one command with UNAUTHORIZED, then PERMISSION_DENIED |

use std::sync::Arc;
use std::time::Duration;

use futures_util::{Stream, StreamExt as _};
use ledgermq_common::limits::{LITE_TOPIC_BYTES_MAX, LONG_POLLING_MS_MAX, RECEIVE_BATCH_MESSAGES_MAX};
use ledgermq_common::remoting_fields::{CHECK_TIMES, system_property};
use ledgermq_common::{ConsumerGroupName, TopicName};
use ledgermq_edge::policy::users::Guard;
use ledgermq_edge::request::transactions::CHECKS_PER_ANSWER_MAX;
use ledgermq_edge::request::validate::Invalid;
use ledgermq_edge::request::wire::protobuf::{ok, write_shown};
use ledgermq_edge::request::{CallContext, ClientLanguage, Code, ConsumerGroupDescription, Filter, Refused};
use ledgermq_edge::sessions::{Channel, Event, Role, Sink};
use ledgermq_proto::rocketmq::retry_policy::Strategy;
use ledgermq_proto::rocketmq::settings::PubSub;
use ledgermq_proto::rocketmq::telemetry_command::Command;
use ledgermq_proto::rocketmq::{
    ClientType, CustomizedBackoff, ExponentialBackoff, Metric, NotifyUnsubscribeLiteCommand,
    RecoverOrphanedTransactionCommand, RetryPolicy, Settings, SubscriptionEntry, TelemetryCommand,
};
use tokio::sync::mpsc;
use tokio::time::Instant;
use tonic::Status;

use crate::clients::ConsumerSettings;
use crate::clients::is_push;
use crate::sdk_rules::SdkRules as _;
use crate::status::refused_status;
use crate::{Front, access, validate};

/// Replies and questions waiting for a client that does not read: one answer's worth of transactions
/// to check, and more settings than it needs.
pub const REPLIES_QUEUED_MAX: usize = CHECKS_PER_ANSWER_MAX + 16;
/// Topics of a producer, or subscriptions of a consumer, in one Settings command.
pub const SETTINGS_ENTRIES_MAX: usize = 4_096;
/// How long a push consumer polls; RocketMQ's shortest polling time.
const PUSH_POLLING: Duration = Duration::from_secs(5);
/// When a client that passes over early settings is told them again: then, and after twice the time each, up
/// to the last.
const TOLD_AGAIN_FIRST: Duration = Duration::from_millis(100);
const TOLD_AGAIN_LAST: Duration = Duration::from_secs(30);

type Replies = mpsc::Sender<Result<TelemetryCommand, Status>>;

impl Front {
    /// Serves one stream until the client closes it, its credential ends or the node stops.
    pub(crate) fn telemetry(
        &self,
        context: CallContext,
        commands: impl Stream<Item = Result<TelemetryCommand, Status>> + Send + Unpin + 'static,
    ) -> mpsc::Receiver<Result<TelemetryCommand, Status>> {
        let (replies, queued) = mpsc::channel(REPLIES_QUEUED_MAX);
        let front = self.clone();
        tokio::spawn(async move {
            let stopping = front.edge.router().stopping().clone();
            tokio::select! {
                () = front.serve_telemetry(context.clone(), commands, &replies) => {}
                // The client opens another stream, with the credential that it has now.
                () = front.edge.guard().revoked(&context) => {}
                () = stopping.cancelled() => {}
                () = replies.closed() => {}
            }
            // Dropping `replies` ends the stream with OK.
        });
        queued
    }

    async fn serve_telemetry(
        &self,
        context: CallContext,
        mut commands: impl Stream<Item = Result<TelemetryCommand, Status>> + Send + Unpin + 'static,
        replies: &Replies,
    ) {
        let mut channel: Option<Channel> = None;
        let mut again: Option<ToldAgain> = None;
        loop {
            let command = tokio::select! {
                command = commands.next() => command,
                () = ToldAgain::is_due(again.as_ref()) => {
                    again = again.and_then(|again| again.tell(replies));
                    continue;
                }
            };
            // An error here is the client's connection going away.
            let Some(Ok(command)) = command else { return };
            let Some(Command::Settings(settings)) = command.command else {
                // Answers to diagnostics we do not ask for.
                continue;
            };
            let permitted = access::authorize(&self.edge, &context, &settings);
            if let Err(refused) = permitted.and_then(|()| check_filters(&settings)) {
                let ends = match refused.code {
                    Code::Unauthorized => Status::permission_denied(refused.to_string()),
                    _ => Status::invalid_argument(refused.to_string()),
                };
                let status = Some(refused_status(refused, context.language));
                let _ = replies.try_send(Ok(TelemetryCommand { status, command: None }));
                let _ = replies.try_send(Err(ends));
                return;
            }
            let reply = match self.settings(&context, settings).await {
                Ok(settings) => {
                    let channel = channel.get_or_insert_with(|| {
                        let (replies, guard) = (replies.clone(), Arc::clone(self.edge.guard()));
                        self.edge
                            .clients()
                            .open_channel(&context, Telemetry { replies, guard, context: context.clone() })
                    });
                    if let Some(PubSub::Publishing(publishing)) = &settings.pub_sub {
                        let topics = publishing
                            .topics
                            .iter()
                            .filter_map(|topic| validate::topic(context.names, Some(topic)).ok());
                        topics.for_each(|topic| channel.add_role(Role::Producer(topic)));
                    }
                    if is_lite(settings.client_type()) {
                        channel.add_role(Role::LiteConsumer);
                    } else if matches!(
                        settings.client_type(),
                        ClientType::PushConsumer | ClientType::SimpleConsumer
                    ) && !context.language.subscribes_to_lite_topics_as_simple_consumer()
                    {
                        self.edge
                            .sessions()
                            .attach(&context, |of: &mut ConsumerSettings| of.is_ordinary = true);
                    }
                    let reply =
                        TelemetryCommand { status: Some(ok()), command: Some(Command::Settings(settings)) };
                    if context.language.passes_over_early_settings() {
                        again = Some(ToldAgain::new(reply.clone()));
                    }
                    Ok(reply)
                }
                Err(status) => Err(status),
            };
            let ends = reply.is_err();
            // A full queue means that the client does not read; it will ask again.
            let _ = replies.try_send(reply);
            if ends {
                return;
            }
        }
    }

    /// The client's settings with what the server decides filled in.
    async fn settings(&self, context: &CallContext, mut settings: Settings) -> Result<Settings, Status> {
        let illegal = |invalid: Invalid| Status::invalid_argument(invalid.to_string());
        let client_type = settings.client_type();
        settings.metric = Some(Metric { on: false, endpoints: None });
        match &mut settings.pub_sub {
            None => {
                return Err(Status::invalid_argument("settings has neither publishing nor subscription"));
            }
            Some(PubSub::Publishing(publishing)) => {
                check_count("publishing.topics", publishing.topics.len())?;
                for topic in &publishing.topics {
                    validate::topic(context.names, Some(topic)).map_err(illegal)?;
                }
                publishing.max_body_size =
                    i32::try_from(context.language.body_bytes_max()).unwrap_or(i32::MAX);
                publishing.validate_message_type = true;
                settings.backoff_policy = Some(RetryPolicy {
                    max_attempts: context.language.send_attempts(),
                    strategy: Some(Strategy::ExponentialBackoff(ExponentialBackoff {
                        initial: Some(proto_duration(Duration::from_millis(10))),
                        max: Some(proto_duration(Duration::from_secs(1))),
                        multiplier: 2.0,
                    })),
                });
            }
            Some(PubSub::Subscription(subscription)) => {
                check_count("subscription.subscriptions", subscription.subscriptions.len())?;
                let group =
                    validate::consumer_group(context.names, subscription.group.as_ref()).map_err(illegal)?;
                for entry in &subscription.subscriptions {
                    validate::topic(context.names, entry.topic.as_ref()).map_err(illegal)?;
                }
                // What a simple consumer says of its receives is said by no request of some SDKs.
                let asked = subscription.long_polling_timeout.filter(|_| !is_push(client_type));
                let asked =
                    asked.and_then(|asked| Duration::try_from(asked).ok()).filter(|asked| !asked.is_zero());
                self.touch_session(context, client_type, asked);
                let entries = &subscription.subscriptions;
                let (mut description, ()) = tokio::join!(
                    self.edge.consumer().consumer_group(context, &group),
                    self.announce(context, client_type, &group, entries),
                );
                self.edge.clients().track_consumer(context, &group);
                description.fifo |= client_type == ClientType::LitePushConsumer;
                let in_order = description.fifo && is_push(client_type);
                let one_by_one = in_order && context.language.overtakes_failed_messages();
                if in_order && context.language.misreads_waits() {
                    description.max_attempts = 1;
                }
                subscription.fifo = Some(description.fifo);
                subscription.receive_batch_size = Some(if one_by_one {
                    1
                } else {
                    i32::try_from(RECEIVE_BATCH_MESSAGES_MAX).unwrap_or(i32::MAX)
                });
                let longest = Duration::from_millis(LONG_POLLING_MS_MAX);
                let polling = if is_push(client_type) { PUSH_POLLING } else { asked.unwrap_or(longest) };
                subscription.long_polling_timeout = Some(proto_duration(polling.min(longest)));
                subscription.lite_subscription_quota =
                    Some(i32::try_from(description.lite_quota).unwrap_or(i32::MAX));
                subscription.max_lite_topic_size =
                    Some(i32::try_from(LITE_TOPIC_BYTES_MAX).unwrap_or(i32::MAX));
                settings.backoff_policy = Some(consumer_backoff(context.language, &description));
            }
        }
        Ok(settings)
    }

    /// What the client will read goes to the leaders before its first receive.
    async fn announce(
        &self,
        context: &CallContext,
        client_type: ClientType,
        consumer_group: &ConsumerGroupName,
        entries: &[SubscriptionEntry],
    ) {
        // Others read by offset, or lite topics by name; nothing is passed over for them.
        if !matches!(client_type, ClientType::PushConsumer | ClientType::SimpleConsumer) {
            return;
        }
        let subscriptions: Vec<(TopicName, Filter)> = entries
            .iter()
            .filter_map(|entry| {
                let topic = validate::topic(context.names, entry.topic.as_ref()).ok()?;
                Some((topic, validate::filter(entry.expression.as_ref()).ok()?))
            })
            .collect();
        // The Rust SDK 5.0.0 names its topics only when it receives.
        if !subscriptions.is_empty() {
            self.edge.consumer().subscribe(context, consumer_group, subscriptions).await;
        }
    }
}

/// The sending side of a telemetry stream.
struct Telemetry {
    replies: Replies,
    guard: Arc<Guard>,
    context: CallContext,
}

impl Sink for Telemetry {
    fn push(&self, event: Event<'_>) -> bool {
        let command = match event {
            Event::TransactionCheck(check) => {
                // Only the members of a producer group know its transactions, and they use remoting. A producer that
                // may no longer send to the topic must not see the half message.
                if system_property(&check.message.message.properties.user, "PGROUP").is_some()
                    || !self.guard.may_check_with(&self.context, check.topic.as_str())
                {
                    return false;
                }
                let mut message = write_shown(check.message.clone());
                message.user_properties.insert(CHECK_TIMES.to_owned(), check.number.to_string());
                Command::RecoverOrphanedTransactionCommand(RecoverOrphanedTransactionCommand {
                    message: Some(message),
                    transaction_id: check.id.encode(),
                })
            }
            Event::LiteTopicEvicted { lite_topic } => {
                let lite_topic = lite_topic.to_owned();
                Command::NotifyUnsubscribeLiteCommand(NotifyUnsubscribeLiteCommand { lite_topic })
            }
            Event::MembershipChanged { .. } | Event::OffsetsReset { .. } => return false,
        };
        self.replies.try_send(Ok(TelemetryCommand { status: Some(ok()), command: Some(command) })).is_ok()
    }
}

/// Settings for a client that may have passed over them.
struct ToldAgain {
    reply: TelemetryCommand,
    after: Duration,
    at: Instant,
}

impl ToldAgain {
    fn new(reply: TelemetryCommand) -> Self {
        Self { reply, after: TOLD_AGAIN_FIRST, at: Instant::now() + TOLD_AGAIN_FIRST }
    }

    async fn is_due(again: Option<&Self>) {
        match again {
            Some(again) => tokio::time::sleep_until(again.at).await,
            None => std::future::pending().await,
        }
    }

    /// `None` when it was the last time.
    fn tell(self, replies: &Replies) -> Option<Self> {
        // A full queue means that the client does not read.
        let _ = replies.try_send(Ok(self.reply.clone()));
        let after = self.after * 2;
        (after <= TOLD_AGAIN_LAST).then(|| Self { after, at: Instant::now() + after, ..self })
    }
}

pub(crate) fn is_lite(client_type: ClientType) -> bool {
    matches!(client_type, ClientType::LitePushConsumer | ClientType::LiteSimpleConsumer)
}

/// A consumer learns at its start that its filter is wrong, not at its first receive.
fn check_filters(settings: &Settings) -> Result<(), Refused> {
    let Some(PubSub::Subscription(subscription)) = &settings.pub_sub else { return Ok(()) };
    for entry in subscription.subscriptions.iter().take(SETTINGS_ENTRIES_MAX) {
        validate::filter(entry.expression.as_ref())?;
    }
    Ok(())
}

fn consumer_backoff(language: ClientLanguage, group: &ConsumerGroupDescription) -> RetryPolicy {
    let strategy = if language.knows_exponential_back_off_only() {
        Strategy::ExponentialBackoff(ExponentialBackoff {
            initial: group.backoff.first().copied().map(proto_duration),
            max: group.backoff.last().copied().map(proto_duration),
            multiplier: 2.0,
        })
    } else {
        Strategy::CustomizedBackoff(CustomizedBackoff {
            next: group.backoff.iter().copied().map(proto_duration).collect(),
        })
    };
    RetryPolicy {
        max_attempts: i32::try_from(group.max_attempts).unwrap_or(i32::MAX),
        strategy: Some(strategy),
    }
}

fn check_count(field: &str, count: usize) -> Result<(), Status> {
    if count > SETTINGS_ENTRIES_MAX {
        return Err(Status::invalid_argument(format!(
            "{field} has {count} entries; the limit is {SETTINGS_ENTRIES_MAX}"
        )));
    }
    Ok(())
}

fn proto_duration(duration: Duration) -> prost_types::Duration {
    prost_types::Duration {
        seconds: i64::try_from(duration.as_secs()).unwrap_or(i64::MAX),
        nanos: i32::try_from(duration.subsec_nanos()).unwrap_or(0),
    }
}
