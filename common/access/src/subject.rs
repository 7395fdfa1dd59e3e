//! Rules for the subjects of devices: `Mqtt:devices/${client}/#`.
//!
//! A rule names a topic filter of MQTT, in which a whole level may be `${user}` or `${client}`.

use crate::rule::Actions;

/// `Update` on `Mqtt:$sessions/OWNER/CLIENT_ID` lets another principal take over that session.
pub const SESSIONS: &str = "$sessions/";
const USER: &str = "${user}";
const CLIENT: &str = "${client}";

/// What publishing to a subject, subscribing to a filter or receiving a message takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SubjectNeed<'r> {
    /// A subject or a filter.
    pub subject: &'r str,
    /// The topic that stores it.
    pub topic: &'r str,
    pub client_id: &'r str,
    pub actions: Actions,
}

/// The values of the variables.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Device<'r> {
    pub user: &'r str,
    pub client_id: &'r str,
}

pub(crate) fn check_rule(rule: &str) -> Result<(), &'static str> {
    if rule.split('/').any(|level| level.len() > 1 && level.contains(['+', '#'])) {
        return Err("+ and # must be whole levels");
    }
    if rule.split('/').rev().skip(1).any(|level| level == "#") {
        return Err("# must be the last level");
    }
    if rule.split('/').any(|level| level.contains("${") && level != USER && level != CLIENT) {
        return Err("the variables are ${user} and ${client}, and each must be a whole level");
    }
    Ok(())
}

impl Device<'_> {
    /// Whether the rule matches every subject that the filter matches.
    pub(crate) fn covers(self, rule: &str, filter: &str) -> bool {
        self.compare(rule, filter, false)
    }

    /// Whether the rule may match a subject that the filter matches.
    pub(crate) fn overlaps(self, rule: &str, filter: &str) -> bool {
        self.compare(rule, filter, true)
    }

    fn compare(self, rule: &str, filter: &str, suffices_in_part: bool) -> bool {
        let mut levels = filter.split('/');
        for wanted in rule.split('/') {
            // A client id such as `+` is a literal level, and no wildcard.
            let fits = match (wanted, levels.next()) {
                ("#", _) => return true,
                (_, None) => return false,
                (_, Some("#")) => return suffices_in_part,
                ("+", Some(_)) => true,
                (_, Some("+")) => suffices_in_part,
                (USER, Some(level)) => level == self.user,
                (CLIENT, Some(level)) => level == self.client_id,
                (_, Some(level)) => level == wanted,
            };
            if !fits {
                return false;
            }
        }
        levels.next().is_none_or(|level| suffices_in_part && level == "#")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rule_covers_the_filters_inside_it_and_a_client_id_is_never_a_wildcard() {
        for (rule, client_id, filter, covers, overlaps) in [
            ("d/${client}/#", "7", "d/7", true, true),
            ("d/${client}/#", "7", "d/7/+/#", true, true),
            ("d/${client}/#", "7", "d/8/a", false, false),
            ("d/${client}/#", "+", "d/+/a", false, true),
            ("d/${client}", "#", "d/#", false, true),
            ("d/${client}/#", "7/a", "d/7/a", false, false),
            ("${user}/+", "7", "alice/+", true, true),
            ("a/+", "7", "a/#", false, true),
            ("a", "7", "a/#", false, true),
            ("a/+", "7", "a/b/c", false, false),
        ] {
            let device = Device { user: "alice", client_id };
            let found = (device.covers(rule, filter), device.overlaps(rule, filter));
            assert_eq!(found, (covers, overlaps), "{rule} and {filter} for {client_id}");
        }
        for rule in ["a+", "#/a", "d/x${client}", "${clientid}"] {
            assert!(check_rule(rule).is_err(), "{rule}");
        }
    }
}
