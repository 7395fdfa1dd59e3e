use std::os::unix::fs::FileExt as _;

use ledgermq_common::subjects::{check_filter, matches};
use proptest::collection::vec;
use proptest::prelude::*;

use super::*;

fn anchor(offset: u64) -> Option<u64> {
    (offset < u64::MAX).then_some(offset + 7)
}

fn append(index: &SubjectIndex, subjects: impl IntoIterator<Item = Option<String>>) {
    let start = index.covered().end;
    let messages =
        Vec::from_iter((start..).zip(subjects).map(|(offset, subject)| IndexedMessage { offset, subject }));
    index.append(&messages, start + messages.len() as u64);
}

fn search_all(index: &SubjectIndex, filters: &[String], mut from: u64, max: usize) -> Option<Vec<u64>> {
    let mut all = Vec::new();
    while from < index.covered().end {
        let Candidates { offsets, next, .. } = index.search(filters, from..u64::MAX, max)?;
        all.extend(offsets);
        from = next;
    }
    Some(all)
}

/// Ten flushes of 100 messages, which leave a merged run and two others.
fn fleet(place: &Path) -> SubjectIndex {
    let (index, _) = SubjectIndex::open(Some(place.join("subjects/1-0")), 0, anchor).expect("a new index");
    for _ in 0..10 {
        append(&index, (0..100).map(|number| Some(format!("site/{}/{}/state", number / 10, number % 10))));
        index.flush(anchor).expect("a run");
    }
    index
}

fn files_of(index: &SubjectIndex) -> Vec<PathBuf> {
    let mut files = files_in(index.directory.as_deref().expect("a directory")).expect("its files");
    files.sort();
    files
}

fn name(levels: &'static str) -> impl Strategy<Value = String> {
    let names = |lengths| vec(levels, lengths).prop_map(|levels| levels.join("/"));
    prop_oneof![4 => names(1..4), 1 => names(1..4).prop_map(|end| format!("a/a/a/a/a/a/a/{end}"))]
}

proptest! {
    #[test]
    fn a_search_omits_no_matching_or_unknown_subject(
        runs in vec(vec(proptest::option::weighted(0.95, name("[ab]?")), 0..12), 1..12),
        filters in vec(name("[ab+#]?").prop_filter("legal", |it| check_filter(it).is_ok()), 1..3),
        from in 0..20u64,
        max in 1..5usize,
    ) {
        let (index, _) = SubjectIndex::open(None, 0, anchor).expect("memory");
        for run in &runs {
            index.flush(anchor).expect("memory");
            append(&index, run.clone());
        }
        let Some(found) = search_all(&index, &filters, from, max) else {
            prop_assert!(filters.iter().any(|it| it.split('/').take(8).all(|level| "+#".contains(level))));
            return Ok(());
        };
        prop_assert!(found.is_sorted_by(|a, b| a < b) && found.iter().all(|offset| *offset >= from));
        for (offset, subject) in (0..).zip(runs.concat()).skip(from as usize) {
            let is_owed = subject.as_ref().is_none_or(|it| filters.iter().any(|filter| matches(filter, it)));
            prop_assert!(!is_owed || found.contains(&offset), "{subject:?} at {offset}");
        }
    }
}

#[test]
fn a_search_finds_nothing_of_other_devices() {
    let place = tempfile::tempdir().expect("a directory");
    let index = fleet(place.path());
    for filter in ["site/3/4/state", "site/3/4/#", "site/3/4/state/#", "site/3/4/+", "+/3/4/+", "site/+/4/x"]
    {
        let owed = (34..1_000).step_by(100).filter(|_| !filter.ends_with('x'));
        assert_eq!(search_all(&index, &[filter.to_owned()], 0, 3), Some(owed.collect()), "{filter}");
    }
}

#[test]
fn reopening_keeps_the_runs_up_to_the_first_that_is_missing_damaged_or_of_another_history() {
    let reopened = |change: &dyn Fn(&[PathBuf]), anchor_at: fn(u64) -> Option<u64>| {
        let place = tempfile::tempdir().expect("a directory");
        let before = fleet(place.path());
        change(&files_of(&before));
        let (index, was_damaged) = SubjectIndex::open(before.directory, 50, anchor_at).expect("an index");
        let owed = (134..index.covered().end).step_by(100).collect();
        assert_eq!(search_all(&index, &["site/3/4/state".to_owned()], 50, 9), Some(owed));
        (index.covered(), files_of(&index).len(), was_damaged)
    };
    assert_eq!(reopened(&|_| {}, anchor), (50..1_000, 3, false));
    assert_eq!(reopened(&|_| {}, |at| anchor(at.min(950))), (50..900, 2, false));
    assert_eq!(reopened(&|files| delete(&files[1]).expect("deleted"), anchor), (50..800, 1, false));
    assert_eq!(reopened(&|files| damage(&files[0]), anchor), (50..50, 0, true));
}

fn damage(file: &Path) {
    let file = fs::OpenOptions::new().write(true).open(file).expect("a run");
    let zeros = vec![0; file.metadata().expect("its length").len() as usize - 24];
    file.write_all_at(&zeros, 24).expect("overwritten");
}

#[test]
fn a_run_that_is_damaged_while_open_gives_no_result_and_is_not_merged() {
    let place = tempfile::tempdir().expect("a directory");
    let index = fleet(place.path());
    damage(&files_of(&index)[1]);
    let flushed = (0..5).try_for_each(|_| {
        append(&index, [None]);
        index.flush(anchor)
    });
    assert!(flushed.is_err() && index.is_damaged());
    assert_eq!(search_all(&index, &["site/3/4/state".to_owned()], 0, 99), None);
}

#[test]
fn a_search_for_terms_that_are_common_and_never_meet_is_bounded() {
    let (index, _) = SubjectIndex::open(None, 0, anchor).expect("memory");
    append(
        &index,
        ["a/b/x", "a/y/c"].into_iter().cycle().take(4 * LOOKUPS_MAX).map(|it| Some(it.to_owned())),
    );
    let found = index.search(&["+/b/c".to_owned()], 0..u64::MAX, 1_024).expect("a result");
    assert!(found.next > 0 && found.lookups < 2 * LOOKUPS_MAX, "{found:?}");
}

#[test]
fn expired_runs_are_deleted() {
    let place = tempfile::tempdir().expect("a directory");
    let index = fleet(place.path());
    assert!(!index.can_release(799) && index.can_release(800));
    index.release(899).expect("deleted");
    assert_eq!(files_of(&index).len(), 2);
    assert_eq!(search_all(&index, &["site/9/9/state".to_owned()], 899, 9), Some(vec![899, 999]));
}

#[test]
fn the_postings_in_memory_go_with_their_messages() {
    let place = tempfile::tempdir().expect("a directory");
    let (index, filters) = (fleet(place.path()), ["site/7".to_owned()]);
    append(&index, (0..1_000).map(|number| Some(format!("site/{}", number % 100))));
    let postings = index.tail_len();
    assert!(index.can_release(1_800));
    index.release(1_800).expect("released");
    assert_eq!((index.tail_len(), index.can_release(1_801)), (postings / 5, false));
    assert_eq!(search_all(&index, &filters, 1_799, 9), None);
    assert_eq!(search_all(&index, &filters, 1_800, 9), Some(vec![1_807, 1_907]));

    // The run must not claim the released offsets, which come back when tiering is switched off.
    index.flush(anchor).expect("a run");
    let reopen = |from| SubjectIndex::open(index.directory.clone(), from, anchor).expect("an index").0;
    assert_eq!(search_all(&reopen(1_800), &filters, 1_800, 9), Some(vec![1_807, 1_907]));
    assert_eq!(reopen(1_000).covered(), 1_000..1_000);
}

/// Stored runs depend on these numbers.
#[test]
fn the_terms_of_a_subject_never_change() {
    assert_eq!(Vec::from_iter(terms_of("a/b")), [3_136_339_199, 2_739_217_184, 1_971_717_636]);
}
