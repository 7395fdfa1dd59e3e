//! The configuration of brokers and name servers, as RocketMQ's tools read and update it.
//!
//! | Key of an update | Result |
//! |---|---|
//! | `brokerPermission` | replicated; `wipeWritePerm` and `addWritePerm` change the same write bit |
//! | any key with the value that is in force | accepted |
//! | any other | the whole update is rejected, and the remark names the key of the configuration file |

use ledgermq_common::names::excerpt;
use ledgermq_common::topic_config::perm;
use ledgermq_common::{GroupName, rocketmq_names};
use ledgermq_edge::request::CallContext;
use ledgermq_remoting::codes::response;
use ledgermq_remoting::frame::Frame;
use ledgermq_remoting::headers::SettingsAnswer;

use super::{Setting, name_server, topics};
use crate::Front;
use crate::refusal::Refusal;

pub(super) const PERMISSION: &str = "brokerPermission";
/// A remark describes at most this many rejected keys.
const REJECTED_KEYS_MAX: usize = 8;

/// GET_BROKER_CONFIG (26).
pub async fn show_broker(
    front: &Front,
    mut settings: Vec<Setting>,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Frame {
    // A restriction stores the topic with the name of the broker group, whose description then has the bits.
    let own = match rocketmq_names::topic(group.as_str()) {
        Ok(name) => front.edge().metadata().known_topic(&context.by_this_node(), group, &name).await,
        Err(_) => None,
    };
    let value = (perm::READ_WRITE & !own.map_or(0, |own| own.revoked_perm)).to_string();
    settings.push(Setting { name: PERMISSION, value, ours: "" });
    show(settings, request).with_header(&SettingsAnswer { version: "{}".to_owned() })
}

/// UPDATE_BROKER_CONFIG (25).
pub async fn update_broker(
    front: &Front,
    settings: Vec<Setting>,
    group: &GroupName,
    context: &CallContext,
    request: &Frame,
) -> Result<Frame, Refusal> {
    let body = String::from_utf8_lossy(&request.body);
    check_in_force(&settings, entries(&body).filter(|(key, _)| *key != PERMISSION))?;
    let Some((_, value)) = entries(&body).filter(|(key, _)| *key == PERMISSION).last() else {
        return Ok(request.answer(response::SUCCESS));
    };
    let Some(permission) = value.parse::<u8>().ok().filter(|bits| *bits <= perm::READ_WRITE | perm::INHERIT)
    else {
        let value = excerpt(value);
        return Err(rejected(&format!(
            "{PERMISSION} is \"{value}\"; use 6 (read and write), 4 (read), 2 (write) or 0"
        )));
    };
    let revoked = perm::READ_WRITE & !permission;
    // The caller may administer the cluster.
    let context = &context.by_this_node();
    // Below feature level 3 the default is in force, and setting it again must succeed.
    if revoked != 0 || topics::all(front, group, context).await?.iter().any(|topic| topic.revoked_perm != 0) {
        name_server::set_revoked_perm(front, context, group, perm::READ_WRITE, revoked).await?;
    }
    Ok(request.answer(response::SUCCESS))
}

/// GET_NAMESRV_CONFIG (319).
pub fn show_name_server(port: u16, request: &Frame) -> Frame {
    show(name_server_settings(port), request)
}

/// UPDATE_NAMESRV_CONFIG (318).
pub fn update_name_server(port: u16, request: &Frame) -> Result<Frame, Refusal> {
    check_in_force(&name_server_settings(port), entries(&String::from_utf8_lossy(&request.body)))?;
    Ok(request.answer(response::SUCCESS))
}

fn name_server_settings(port: u16) -> Vec<Setting> {
    let disabled = |name| Setting { name, value: false.to_string(), ours: "" };
    let ours = "listen.remoting_nameserver (brokers) or listen.client (nameservers)";
    let port = Setting { name: "listenPort", value: port.to_string(), ours };
    vec![disabled("clusterTest"), port, disabled("orderMessageEnable")]
}

fn show(mut settings: Vec<Setting>, request: &Frame) -> Frame {
    settings.sort_unstable_by_key(|setting| setting.name);
    let text: String =
        settings.iter().map(|setting| format!("{}={}\n", setting.name, setting.value)).collect();
    request.answer(response::SUCCESS).with_body(text)
}

/// Tools write one `key=value` on each line, without escapes.
pub(super) fn entries(body: &str) -> impl Iterator<Item = (&str, &str)> {
    let lines = body.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
    lines.map(|line| line.split_once('=').map_or((line, ""), |(key, value)| (key.trim(), value.trim())))
}

fn check_in_force<'a>(
    settings: &[Setting],
    entries: impl Iterator<Item = (&'a str, &'a str)>,
) -> Result<(), Refusal> {
    let problems = entries.filter_map(|(key, wanted)| {
        let Some(Setting { value, ours, .. }) = settings.iter().find(|setting| setting.name == key) else {
            let key = excerpt(key);
            return Some(format!("\"{key}\" has no equivalent; `ledgermq config reference` lists all keys"));
        };
        let is_boolean = matches!(value.as_str(), "true" | "false");
        if wanted == value || (is_boolean && wanted.eq_ignore_ascii_case(value)) {
            None
        } else if ours.is_empty() {
            Some(format!("{key} is always {value}"))
        } else {
            Some(format!("{key} is {value}; set {ours} in the configuration file, and restart each node"))
        }
    });
    let problems: Vec<String> = problems.take(REJECTED_KEYS_MAX).collect();
    if problems.is_empty() { Ok(()) } else { Err(rejected(&problems.join(". "))) }
}

fn rejected(reason: &str) -> Refusal {
    Refusal::new(response::REQUEST_CODE_NOT_SUPPORTED, format!("the configuration was not changed: {reason}"))
}
