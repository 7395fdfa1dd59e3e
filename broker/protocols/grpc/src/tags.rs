//! Filters of type TAG.
//!
//! Tags are trimmed, both in messages and in filters, so that invisible whitespace decides nothing.
//!
//! | Filter of type TAG | Meaning |
//! |---|---|
//! | empty, blank, `*`, or `*` among tags | every message |
//! | `red \|\| blue` | the tag is `red` or `blue`; a single `\|` in such a list separates, too |
//! | `red,blue`, `red;blue`, `red OR blue` | the same; and the tag that is written so, which is a legal one |
//! | `red\|blue` | refused: no tag holds `\|`, so it would match nothing |
//! | `colour = 'red'` | refused: an SQL92 expression belongs into a filter of type SQL |
//!
//! Why refuse: a message that no member of a consumer group wants is passed over, and a filter that can
//! match nothing consumes its topic unread.

use std::collections::BTreeSet;

use ledgermq_common::names::excerpt;
use ledgermq_edge::request::Filter;
use ledgermq_edge::request::validate::{Invalid, filter_length, sql_filter, tag_filter};

/// The tag as it is stored and compared; `None` where nothing is left of it.
fn tag(text: &str) -> Option<&str> {
    Some(text.trim()).filter(|tag| !tag.is_empty())
}

/// A filter of type TAG.
pub fn filter(expression: &str) -> Result<Filter, Invalid> {
    filter_length(expression)?;
    if tag(expression).is_none() {
        return Ok(Filter::All);
    }
    let parts: Vec<&str> = expression.split('|').filter_map(tag).collect();
    if parts.is_empty() {
        return Err(Invalid::Filter { fault: format!("\"{}\" names no tag", excerpt(expression)) });
    }
    if let Some(condition) = parts.iter().find(|part| is_condition(part)) {
        return Err(Invalid::Filter {
            fault: format!(
                "\"{}\" is of type TAG but contains an SQL92 expression; give it as type SQL, or \
                 name tags: red||blue",
                excerpt(condition)
            ),
        });
    }
    if expression.contains('|') && !expression.contains("||") {
        return Err(Invalid::Filter {
            fault: format!(
                "\"{}\" can match nothing, because no tag contains '|'; write \"{}\"",
                excerpt(expression),
                excerpt(&parts.join("||"))
            ),
        });
    }
    let tags: BTreeSet<&str> = parts.into_iter().flat_map(readings).collect();
    if tags.contains("*") {
        return Ok(Filter::All);
    }
    tag_filter(tags)
}

/// What is written as one tag: itself, and the tags it lists if it is a list.
fn readings(part: &str) -> impl Iterator<Item = &str> {
    let listed = part.split([',', ';']).flat_map(|item| {
        let (mut words, mut begin) = (Vec::new(), 0);
        // Lower case of ASCII takes as many bytes, so the places are those of the item.
        for (at, or) in item.to_ascii_lowercase().match_indices(" or ") {
            words.extend(item.get(begin..at));
            begin = at + or.len();
        }
        words.extend(item.get(begin..));
        words
    });
    std::iter::once(part).chain(listed.filter_map(tag))
}

/// Whether it compares something and is an SQL92 expression. `size=10` may be a tag; what holds blanks,
/// quotes or an inequality beside that is none that anybody gives a message.
fn is_condition(part: &str) -> bool {
    const COMPARING: [&str; 6] = ["is", "in", "between", "contains", "startswith", "endswith"];
    let is_spaced = part.contains(|c: char| c.is_whitespace() || matches!(c, '\'' | '<' | '>'));
    let compares = part.contains(['=', '<', '>'])
        || part.split_whitespace().any(|word| COMPARING.contains(&word.to_ascii_lowercase().as_str()));
    is_spaced && compares && sql_filter(part).is_ok()
}

#[cfg(test)]
mod tests {
    use ledgermq_edge::request::validate::{FILTER_EXPRESSION_BYTES_MAX, FILTER_TAGS_MAX};

    use super::*;

    fn tags(of: &[&str]) -> Result<Filter, Invalid> {
        Ok(Filter::Tags(of.iter().map(|tag| (*tag).to_owned()).collect()))
    }

    #[test]
    fn what_people_write_for_every_message_is_every_message() {
        for text in ["", "*", " * ", "  ", "\t", "red||*", "*||"] {
            assert_eq!(filter(text), Ok(Filter::All), "{text:?}");
        }
    }

    #[test]
    fn tags_are_listed_as_rocketmq_lists_them_and_as_people_do() {
        assert_eq!(filter("red"), tags(&["red"]));
        assert_eq!(filter(" red || blue ||"), tags(&["blue", "red"]));
        assert_eq!(filter("red||blue|green"), tags(&["blue", "green", "red"]));
        assert_eq!(filter("red, blue"), tags(&["blue", "red", "red, blue"]));
        assert_eq!(filter("red;blue"), tags(&["blue", "red", "red;blue"]));
        assert_eq!(filter("red OR blue or é"), tags(&["blue", "red", "red OR blue or é", "é"]));
        // Legal tags that only look like something else.
        for text in ["size=10", "not paid", "paid and sent", "A->B", "order", "a.b", "don't", "日本 語"] {
            assert_eq!(filter(text), tags(&[text]));
        }
    }

    #[test]
    fn what_can_match_nothing_is_refused_with_the_right_spelling() {
        for (text, right) in [
            ("red|blue", "write \"red||blue\""),
            (" red | blue ", "write \"red||blue\""),
            ("red|", "write \"red\""),
            ("||", "names no tag"),
            ("|", "names no tag"),
            ("colour = 'red'", "give it as type SQL"),
            ("amount>10", "give it as type SQL"),
            ("colour IS NOT NULL", "give it as type SQL"),
            ("TAGS IN ('red', 'blue')", "give it as type SQL"),
            ("red||amount BETWEEN 1 AND 5", "give it as type SQL"),
        ] {
            let refused = filter(text).expect_err(text).to_string();
            assert!(refused.contains(right), "{text}: {refused}");
        }
        assert!(filter(&"x".repeat(FILTER_EXPRESSION_BYTES_MAX + 1)).is_err());
        let many: Vec<String> = (0..=FILTER_TAGS_MAX).map(|number| number.to_string()).collect();
        assert!(filter(&many.join("||")).is_err());
    }

    #[test]
    fn a_tag_that_is_asked_for_as_it_was_given_is_found() {
        for text in ["red", "red ", " red", "\tred\n", "a b", "a, b ", "x OR y", "\u{a0}red"] {
            let stored = tag(text).expect("a tag").to_owned();
            let Ok(Filter::Tags(wanted)) = filter(text) else { panic!("{text:?} names tags") };
            assert!(wanted.contains(&stored), "{text:?}: {stored:?} is not in {wanted:?}");
        }
    }
}
