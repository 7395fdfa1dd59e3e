//! A connection keeps its filters sorted by [`rank`]: those with wildcards first, and then the plain names. A client
//! with thousands of subscriptions has mostly plain names, and a binary search finds them without an index in memory.

use ledgermq_common::subjects::matches;

pub fn rank(filter: &str) -> Option<&str> {
    Some(filter).filter(|filter| !filter.contains(['+', '#']))
}

pub fn matching<'a, T>(
    sorted: &'a [T],
    filter_of: fn(&T) -> &str,
    subject: &'a str,
) -> impl Iterator<Item = &'a T> {
    let (patterns, names) = sorted.split_at(sorted.partition_point(|item| rank(filter_of(item)).is_none()));
    let named = names.binary_search_by(|item| filter_of(item).cmp(subject)).ok().map(|at| &names[at]);
    patterns.iter().filter(move |item| matches(filter_of(item), subject)).chain(named)
}
