//! The section `[mqtt]`.

use serde::{Deserialize, Serialize};

use crate::web::check_origin;
use crate::{InvalidValue, socket_address, within};

pub(crate) const SOURCE: &str = include_str!("mqtt.rs");

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct MqttSection {
    /// The user whose permissions apply to MQTT clients that send no user name. If empty, such clients are
    /// rejected when `access.mode` is `enforcing`.
    pub anonymous_user: String,
    /// Maximum number of connections to `listen.mqtt`. They never take more than two thirds of the process's
    /// limit on open files.
    pub connections_max: u32,
    /// Maximum keep alive. An MQTT 5 client that asks for more, or for none, is told to use this value, and
    /// such an MQTT 3.1.1 client is rejected. 0 means unlimited.
    pub keep_alive_max_s: u16,
    /// Maximum size of a packet from a client.
    pub packet_max_bytes: u32,
    /// Maximum time for which a session outlives its connection, and the time for persistent sessions of MQTT
    /// 3.1.1. 4294967295 means forever.
    pub session_expiry_max_s: u32,
    /// Maximum estimated memory of all sessions, on each replica of the home group. A session
    /// with one subscription counts about 1,200 bytes. The value of that group's leader applies.
    pub sessions_memory_bytes: u64,
    /// Origins of the web pages that may connect over WebSocket, such as `https://app.example.com`, or `*`.
    /// Pages on `localhost` always may, and all pages may if `access.mode` is `enforcing` and there is no
    /// `anonymous_user`.
    pub websocket_origins: Vec<String>,
}

impl Default for MqttSection {
    fn default() -> Self {
        Self {
            anonymous_user: String::new(),
            connections_max: 100_000,
            keep_alive_max_s: 0,
            packet_max_bytes: 1024 * 1024,
            session_expiry_max_s: 7 * 24 * 3600,
            sessions_memory_bytes: ledgermq_common::devices::SESSIONS_BYTES_DEFAULT,
            websocket_origins: Vec::new(),
        }
    }
}

impl MqttSection {
    pub(crate) fn validate(&self, listen: &str) -> Result<(), InvalidValue> {
        if !listen.is_empty() {
            socket_address("listen.mqtt", listen)?;
        }
        within("mqtt.connections_max", self.connections_max.into(), 1, 1_000_000)?;
        within("mqtt.packet_max_bytes", self.packet_max_bytes.into(), 1024, 4 * 1024 * 1024)?;
        within("mqtt.session_expiry_max_s", self.session_expiry_max_s.into(), 1, u32::MAX.into())?;
        within("mqtt.sessions_memory_bytes", self.sessions_memory_bytes, 64 * 1024, 1 << 40)?;
        let mut origins = self.websocket_origins.iter().enumerate().filter(|(_, origin)| *origin != "*");
        origins.try_for_each(|(i, origin)| check_origin(&format!("mqtt.websocket_origins[{i}]"), origin))
    }
}
