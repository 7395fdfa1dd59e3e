//! Subjects: the hierarchical names that devices publish to (`plant/7/temp`), and the filters that select them.
//!
//! MQTT calls a subject a *topic name*. Here a topic is what stores messages, so the core uses another word.
//!
//! | Filter | Matches | Does not match |
//! |---|---|---|
//! | `a/+` | `a/b`, `a/` | `a`, `a/b/c` |
//! | `a/#` | `a`, `a/b/c` | `ab` |
//! | `#`, `+/b` | `a/b`, `/b` | `$a/b` |

use xxhash_rust::xxh3::xxh3_64;

use crate::names::excerpt;

/// The topic that stores every subject whose first level is not bound to a topic of its own.
pub const DEFAULT_TOPIC: &str = "mqtt";
pub const SUBJECT_BYTES_MAX: usize = 1024;
pub const SUBJECT_LEVELS_MAX: usize = 32;

const SHARE_PREFIX: &str = "$share/";
/// How much of a share's name appears in the name of its consumer group.
const SHARE_NAME_CHARS_SHOWN: usize = 64;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("MQTT {what} \"{text}\" {fault}")]
pub struct InvalidSubject {
    what: &'static str,
    text: String,
    fault: String,
}

pub fn check_subject(subject: &str) -> Result<(), InvalidSubject> {
    let wildcard = || subject.contains(['+', '#']).then(|| "contains a wildcard".to_owned());
    invalid("topic name", subject, common_fault(subject).or_else(wildcard))
}

/// Checks the filter of a subscription, which may begin with `$share/NAME/`.
pub fn check_filter(text: &str) -> Result<(), InvalidSubject> {
    let (share, filter) = split_share(text);
    let is_misplaced = |level: &str| level.len() > 1 && level.contains(['+', '#']);
    let fault = if share.is_some_and(|name| name.is_empty() || name.contains(['+', '#']) || filter.is_empty())
    {
        Some("must be $share/NAME/FILTER, with a name that has no wildcard".to_owned())
    } else if filter.split('/').any(is_misplaced) {
        Some("has a wildcard that is not a whole level".to_owned())
    } else if filter.split('/').rev().skip(1).any(|level| level == "#") {
        Some("has # before its last level".to_owned())
    } else {
        common_fault(text)
    };
    invalid("topic filter", text, fault)
}

fn common_fault(text: &str) -> Option<String> {
    if text.is_empty() {
        return Some("is empty".to_owned());
    }
    if text.len() > SUBJECT_BYTES_MAX {
        return Some(format!("has {} bytes; the limit is {SUBJECT_BYTES_MAX}", text.len()));
    }
    let levels = text.split('/').count();
    if levels > SUBJECT_LEVELS_MAX {
        return Some(format!("has {levels} levels; the limit is {SUBJECT_LEVELS_MAX}"));
    }
    text.contains(char::is_control).then(|| "contains a control character".to_owned())
}

fn invalid(what: &'static str, text: &str, fault: Option<String>) -> Result<(), InvalidSubject> {
    fault.map_or(Ok(()), |fault| Err(InvalidSubject { what, text: excerpt(text), fault }))
}

/// Returns the name of the share, if the subscription is shared, and the filter itself.
pub fn split_share(text: &str) -> (Option<&str>, &str) {
    match text.strip_prefix(SHARE_PREFIX).map(|rest| rest.split_once('/').unwrap_or((rest, ""))) {
        Some((name, filter)) => (Some(name), filter),
        None => (None, text),
    }
}

/// The consumer group of a shared subscription; `None` for any other. The name is stored and never changes.
pub fn share_group(text: &str) -> Option<String> {
    let legal = |c: char| if c.is_ascii_alphanumeric() || c == '-' { c } else { '_' };
    let shown: String = split_share(text).0?.chars().take(SHARE_NAME_CHARS_SHOWN).map(legal).collect();
    Some(format!("{DEFAULT_TOPIC}-{shown}-{:016x}", xxh3_64(text.as_bytes())))
}

/// Whether the name has the form that [`share_group`] gives it.
pub fn is_share_group(name: &str) -> bool {
    let parts = name.strip_prefix(DEFAULT_TOPIC).and_then(|rest| rest.strip_prefix('-')?.rsplit_once('-'));
    parts.is_some_and(|(_, hash)| hash.len() == 16 && hash.bytes().all(|digit| digit.is_ascii_hexdigit()))
}

pub fn first_level(subject: &str) -> &str {
    subject.split_once('/').map_or(subject, |(first, _)| first)
}

pub fn is_wildcard(level: &str) -> bool {
    matches!(level, "+" | "#")
}

pub fn matches(filter: &str, subject: &str) -> bool {
    if subject.starts_with('$') && is_wildcard(first_level(filter)) {
        return false;
    }
    let mut levels = subject.split('/');
    for wanted in filter.split('/') {
        if wanted == "#" {
            return true;
        }
        if !levels.next().is_some_and(|level| wanted == "+" || wanted == level) {
            return false;
        }
    }
    levels.next().is_none()
}

/// The text with which every matching subject begins.
pub fn literal_prefix(filter: &str) -> &str {
    match filter.find(['+', '#']) {
        // Without the separator, because `a/#` matches `a`.
        Some(at) if filter.ends_with('#') && at + 1 == filter.len() => &filter[..at.saturating_sub(1)],
        Some(at) => &filter[..at],
        None => filter,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The examples of section 4.7 of MQTT 5.
    #[test]
    fn filters_match_as_the_standard_says() {
        for (filter, matching, others) in [
            (
                "sport/tennis/#",
                &["sport/tennis", "sport/tennis/", "sport/tennis/a/b"][..],
                &["sport/tennisx"][..],
            ),
            ("sport/+", &["sport/", "sport/a"], &["sport", "sport/a/b"]),
            ("+/+", &["/finance"], &["finance"]),
            ("+", &["finance"], &["/finance", "$SYS"]),
            ("#", &["a", "/", "a/$b"], &["$SYS/a"]),
            ("$SYS/#", &["$SYS/a"], &["SYS/a"]),
            ("a/+/#", &["a/b", "a//c"], &["a"]),
            ("a", &["a"], &["a/", "A"]),
        ] {
            assert_eq!(check_filter(filter), Ok(()));
            for subject in matching {
                assert!(matches(filter, subject), "{filter} and {subject}");
                assert!(subject.starts_with(literal_prefix(filter)), "{filter} and {subject}");
            }
            assert!(!others.iter().any(|subject| matches(filter, subject)), "{filter}");
        }
    }

    #[test]
    fn illegal_subjects_and_filters_are_rejected() {
        let (long, deep) = ("a".repeat(SUBJECT_BYTES_MAX + 1), "/".repeat(SUBJECT_LEVELS_MAX));
        for text in
            ["", "a+", "a/#/b", "a#", "a\n", "$share/g", "$share//a", "$share/+/a", "$share/g/", &long, &deep]
        {
            assert!(check_filter(text).is_err(), "{text}");
        }
        for text in ["", "a/+", "#", "a\0", &long, &deep] {
            assert!(check_subject(text).is_err(), "{text}");
        }
    }

    #[test]
    fn each_name_and_filter_of_a_share_has_its_own_legal_consumer_group() {
        let groups = ["$share/wörk/a/#", "$share/wärk/a/#", "$share/wörk/b/#"]
            .map(|text| share_group(text).expect(text));
        assert!(groups.iter().all(|group| group.starts_with("mqtt-w_rk-")), "{groups:?}");
        assert!(groups.iter().all(|group| crate::rocketmq_names::check_consumer_group(group).is_ok()));
        assert!(groups[0] != groups[1] && groups[0] != groups[2]);
        assert_eq!(share_group("a/#"), None);
    }
}
