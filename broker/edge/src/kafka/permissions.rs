//! Kafka's operation `Describe`, on which the front and the coordinator must agree.

use crate::policy::users::{Guard, Intent};
use crate::request::CallContext;

/// Whether lists and patterns include the topic for this client. It counts no rejection.
pub fn sees_topic(guard: &Guard, context: &CallContext, name: &str) -> bool {
    let intent = Intent::LookUpTopic(name);
    guard.would_allow(context, intent) || lists(guard, context, intent)
}

/// Kafka's `Describe` on a topic or group is the action `List`, because `Get` also reads messages. It permits these
/// intents on Kafka's port, where none of them returns a message.
pub fn lists(guard: &Guard, context: &CallContext, intent: Intent<'_>) -> bool {
    let list = match intent {
        Intent::LookUpTopic(name) | Intent::Seek(name) => Intent::ListTopic(name),
        Intent::ListMembers(name) => Intent::ListGroup(name),
        _ => return false,
    };
    guard.is_on() && guard.vouches_for(context, [list]) && !guard.hides(context, intent)
}
