//! Filters of type TAG. Clients apply the filter again to what they receive, so the rule must be RocketMQ's own.

use ledgermq_edge::request::Filter;
use ledgermq_edge::request::validate::{Invalid, filter_length, tag_filter};

/// Only `||` separates tags, and each is trimmed as Java trims. Only the empty text and `*` alone match every
/// message; among tags or blanks, `*` is a tag like any other.
pub fn filter(expression: &str) -> Result<Filter, Invalid> {
    filter_length(expression)?;
    if matches!(expression, "" | "*") {
        return Ok(Filter::All);
    }
    let tags = expression.split("||").map(|part| part.trim_matches(|c| c <= ' '));
    tag_filter(tags.filter(|tag| !tag.is_empty()).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filters_are_split_by_the_rule_of_rocketmq() {
        assert_eq!([filter(""), filter("*")], [Ok(Filter::All), Ok(Filter::All)]);
        for (text, expected) in [
            ("order|paid || refund", &["order|paid", "refund"][..]),
            ("|| a ||||\tb||", &["a", "b"]),
            ("a|||b", &["a", "|b"]),
            ("a||*", &["*", "a"]),
            (" * ", &["*"]),
            (" ", &[]),
            ("a,b", &["a,b"]),
            ("size > 3", &["size > 3"]),
            ("\u{3000}a", &["\u{3000}a"]),
        ] {
            let tags = expected.iter().map(|tag| (*tag).to_owned()).collect();
            assert_eq!(filter(text), Ok(Filter::Tags(tags)), "{text:?}");
        }
    }
}
