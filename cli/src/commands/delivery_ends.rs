//! How the deliveries of a message that a consumer group gave up had ended, told from the message's history:
//! a consumer that refuses a message has another cause than a program that dies with it.
//!
//! | Between a delivery and what follows it | It |
//! |---|---|
//! | its consumer asked for the message again later | was refused |
//! | its consumer suspended it | counts as no attempt |
//! | none of both | got no answer, as the lease or the client ended before |

use std::fmt;

use ledgermq_proto::admin as wire;

use super::admin_trace::History;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DeliveryEnds {
    pub refused: u32,
    pub unanswered: u32,
}

/// Of the attempts behind the newest dead letter; `None` where retries did not lead to it, or where the log does
/// not have them all.
pub fn of_dead_letter(history: &History, consumer_group: &str) -> Option<DeliveryEnds> {
    let (mut ends, mut letter) = (DeliveryEnds::default(), None);
    // Whether the delivery under way was refused.
    let mut open: Option<bool> = None;
    for row in history.rows.iter().filter(|row| row.consumer_group == consumer_group) {
        match row.what.as_str() {
            "delivered" => ends.count(open.replace(false)),
            // Without an end there was nothing left to change.
            // After a suspension, the change only resumes the delivery.
            "invisible duration changed" if row.until_ms.is_some() => open = Some(open.is_some()),
            "suspended" if row.until_ms.is_some() => open = None,
            "redriven" | "group moved" => (ends, open, letter) = (DeliveryEnds::default(), None, None),
            "dead-lettered" => {
                ends.count(open.take());
                letter = Some((ends, row));
            }
            _ => {}
        }
    }
    let (ends, row) = letter?;
    let is_whole = !history.is_cut && row.attempt == Some(ends.refused + ends.unanswered);
    (is_whole && is_of_retries(row)).then_some(ends)
}

fn is_of_retries(row: &wire::TraceRow) -> bool {
    row.detail.starts_with("attempts-exhausted")
}

impl DeliveryEnds {
    fn count(&mut self, was_refused: Option<bool>) {
        match was_refused {
            Some(true) => self.refused += 1,
            Some(false) => self.unanswered += 1,
            None => {}
        }
    }
}

impl fmt::Display for DeliveryEnds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let times = |count| if count == 1 { "once".to_owned() } else { format!("{count} times") };
        if self.refused > 0 {
            write!(f, "refused {}", times(self.refused))?;
        }
        if self.unanswered > 0 {
            let comma = if self.refused > 0 { ", " } else { "" };
            let count = times(self.unanswered);
            write!(f, "{comma}left without an answer {count} (the program died, hung or was too slow)")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn history(rows: &[&str]) -> History {
        let attempts = rows.iter().filter(|what| **what == "delivered").count();
        let row = |what: &&str| wire::TraceRow {
            what: (*what).to_owned(),
            consumer_group: "billing".to_owned(),
            until_ms: Some(7),
            attempt: u32::try_from(attempts).ok(),
            detail: "attempts-exhausted after some attempts".to_owned(),
            ..wire::TraceRow::default()
        };
        History { rows: rows.iter().map(row).collect(), ..History::default() }
    }

    #[test]
    fn a_refusal_is_told_from_a_program_that_died() {
        const LATER: &str = "invisible duration changed";
        for (rows, refused, unanswered) in [
            (vec!["delivered", LATER, "delivered", LATER, "dead-lettered"], 2, 0),
            (vec!["delivered", "delivered", "suspended", LATER, "dead-lettered"], 0, 2),
            (vec!["delivered", "delivered", "released", "dead-lettered"], 0, 2),
            (vec!["delivered", "renewed", "delivered", LATER, "released", "dead-lettered"], 1, 1),
        ] {
            let ends = of_dead_letter(&history(&rows), "billing");
            let expected = DeliveryEnds { refused, unanswered };
            assert_eq!(ends, Some(expected), "{rows:?}");
            let told = expected.to_string();
            assert_eq!((told.contains("refused"), told.contains("died")), (refused > 0, unanswered > 0));
        }
    }

    #[test]
    fn nothing_is_said_of_what_the_log_does_not_tell() {
        let whole = ["delivered", "dead-lettered"];
        assert_eq!(of_dead_letter(&history(&whole), "other"), None);
        assert_eq!(of_dead_letter(&history(&["delivered"]), "billing"), None);
        assert_eq!(of_dead_letter(&History { is_cut: true, ..history(&whole) }, "billing"), None);
        let mut forwarded = history(&whole);
        forwarded.rows[1].detail = "forwarded after 1 attempts".to_owned();
        assert_eq!(of_dead_letter(&forwarded, "billing"), None);
        let mut begins_later = history(&whole);
        begins_later.rows[1].attempt = Some(3);
        assert_eq!(of_dead_letter(&begins_later, "billing"), None);
    }
}
