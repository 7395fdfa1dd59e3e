use std::fs;
use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, stream};
use ledgermq_common::clock::UnixMillis;
use ledgermq_proto::admin::backup_entries::Entry;
use ledgermq_proto::admin::backup_piece::Piece;
use ledgermq_proto::admin::{BackupChunk, BackupEntries, BackupHead, BackupPiece};
use prost::Message as _;

use super::*;
use crate::{Backup, GroupBackup};

/// A log whose entry *n* was written at time *n*. Two histories differ in `salt`.
#[derive(Clone, Copy, Default)]
struct Leader {
    purged: Option<u64>,
    salt: u64,
    payload_bytes: usize,
}

impl Leader {
    fn pieces(self, after: Option<LogMark>, last_index: u64) -> Pieces {
        let chunk = move |content: Vec<u8>, index, segment| {
            let (crc32c, last) =
                (crc32c::crc32c(&content), Some(LogMark { index, chain: index + self.salt }));
            Piece::Chunk(BackupChunk { content: content.into(), crc32c, last, segment })
        };
        let head = BackupHead { group_id: 1, last_index, taken_ms: last_index, ..BackupHead::default() };
        let base = self.purged.filter(|_| after.is_none());
        let first = after.map(|after| after.index).or(base).map_or(0, |index| index + 1);
        let log = (first..=last_index).map(move |index| {
            let entry = Entry {
                index,
                term: self.salt,
                payload: vec![7; self.payload_bytes].into(),
                ..Entry::default()
            };
            chunk(BackupEntries { entries: vec![entry] }.encode_to_vec(), index, Some(0))
        });
        let base = base.map(|index| chunk(format!("state at {index}").into_bytes(), index, None));
        let pieces = [Piece::Head(head)].into_iter().chain(base).chain(log);
        stream::iter(pieces.map(|piece| Ok(BackupPiece { piece: Some(piece) }))).boxed()
    }

    async fn upload(self, series: &mut Series, ends: &[u64]) {
        series.describe("g", vec![1], 1);
        for end in ends {
            series.append(self.pieces(series.last(), *end), &|_| ()).await.unwrap();
        }
    }
}

async fn archive(ends: &[u64]) -> (tempfile::TempDir, Store, Series) {
    let directory = tempfile::tempdir().unwrap();
    let store = Store::directory(directory.path());
    claim(&store, "bank", Layout::Archive).await.unwrap();
    let mut series = Series::new(&store, 1, 1, Owner::default());
    Leader::default().upload(&mut series, ends).await;
    (directory, store, series)
}

fn files(series: &Series, folder: &str) -> Vec<PathBuf> {
    let entries = fs::read_dir(Path::new(&series.to_string()).join(folder)).unwrap();
    let mut files = Vec::from_iter(entries.map(|entry| entry.unwrap().path()));
    files.sort();
    files
}

fn group_at(store: &Store, until: u64) -> GroupBackup {
    let mut group = Backup::open_at(store, Some(UnixMillis(until))).unwrap().groups.remove(0);
    group.start_before(Point { index: u64::MAX, taken_ms: until });
    group
}

fn entries(store: &Store) -> Result<Vec<Entry>> {
    Ok(group_at(store, u64::MAX).entries().collect::<Result<Vec<_>>>()?.concat())
}

fn indexes(store: &Store) -> Result<Vec<u64>> {
    Ok(entries(store)?.iter().map(|entry| entry.index).collect())
}

#[tokio::test]
async fn leaders_that_overlap_or_stop_before_the_head_leave_one_log() {
    let (_directory, store, mut first) = archive(&[3]).await;
    let (mut second, head) = (first.clone(), store.path(&first.key(HEAD)));
    let old_head = fs::read(&head).unwrap();
    Leader::default().upload(&mut first, &[5, 8, 11]).await;
    fs::write(&head, &old_head).unwrap();
    // Of its parallel uploads, the middle one did not arrive.
    fs::remove_file(&files(&first, "log")[2]).unwrap();
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(0..=5));

    Leader::default().upload(&mut second, &[6, 10, 11, 14]).await;
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(0..=14));
    fs::write(&head, &old_head).unwrap();
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(0..=14), "a deposed leader's head hides nothing");
}

#[tokio::test]
async fn objects_of_two_histories_are_not_joined() {
    let (_directory, store, mut first) = archive(&[3]).await;
    let mut second = first.clone();
    Leader { salt: 100, ..Leader::default() }.upload(&mut first, &[6, 12]).await;
    fs::remove_file(&files(&first, "log")[1]).unwrap();
    Leader::default().upload(&mut second, &[6]).await;
    assert_eq!(Vec::from_iter(entries(&store).unwrap().iter().map(|entry| entry.term)), [0; 7]);
}

#[tokio::test]
async fn a_missing_or_truncated_object_is_named_and_uploaded_again() {
    for (number, range) in [(0, "0 to 3"), (1, "4 to 6"), (2, "7 to 9")] {
        for is_truncated in [false, true] {
            let (_directory, store, series) = archive(&[3, 6, 9]).await;
            let file = &files(&series, "log")[number];
            if is_truncated { fs::write(file, b"LMQBACK1") } else { fs::remove_file(file) }.unwrap();
            let error = indexes(&store).unwrap_err().to_string();
            assert!(error.contains(&format!("entries {range} are missing")), "{error}");
            for gap in Vec::from_iter(series.survey().await.unwrap().gaps()) {
                series.fill(&gap, Leader::default().pieces(gap.after, gap.last)).await.unwrap();
            }
            assert_eq!(indexes(&store).unwrap(), Vec::from_iter(0..=9));
        }
    }
}

#[tokio::test]
async fn every_altered_byte_is_found_and_its_object_named() {
    let (_directory, store, series) = archive(&[2, 5]).await;
    series.add_base(Leader { purged: Some(1), ..Leader::default() }.pieces(None, 4)).await.unwrap();
    for path in [files(&series, "log"), files(&series, "base"), vec![store.path(&series.key(HEAD))]].concat()
    {
        let whole = fs::read(&path).unwrap();
        for at in 0..whole.len() {
            fs::write(&path, [&whole[..at], &[whole[at] ^ 4], &whole[at + 1..]].concat()).unwrap();
            let error = Backup::open(&store).and_then(|backup| backup.verify()).unwrap_err();
            assert_eq!(error.path, path, "{error}");
        }
        fs::write(&path, whole).unwrap();
    }
}

#[tokio::test]
async fn retention_deletes_only_what_a_verified_base_replaces() {
    let (_directory, store, series) = archive(&[10, 20, 30, 40]).await;
    let expire = async |horizon_ms| series.survey().await.unwrap().expire(horizon_ms, &[]).await;
    series.add_base(Leader { purged: Some(15), ..Leader::default() }.pieces(None, 30)).await.unwrap();
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(16..=40));
    assert!(group_at(&store, 29).snapshot_file().is_none(), "the state still refers to earlier entries");
    expire(29).await.unwrap();
    assert_eq!(files(&series, "log").len(), 4);

    for needed in [files(&series, "log").remove(1), files(&series, "base").remove(1)] {
        let whole = fs::read(&needed).unwrap();
        fs::remove_file(&needed).unwrap();
        expire(30).await.unwrap();
        fs::write(&needed, whole).unwrap();
    }
    let part = files(&series, "base").remove(1);
    let whole = fs::read(&part).unwrap();
    fs::write(&part, whole.to_ascii_uppercase()).unwrap();
    assert_eq!(expire(30).await.unwrap_err().path, part);
    assert_eq!((files(&series, "log").len(), files(&series, "base").len()), (4, 3));

    fs::write(&part, whole).unwrap();
    expire(30).await.unwrap();
    assert_eq!((files(&series, "log").len(), files(&series, "base").len()), (3, 2));
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(16..=40));
    assert_eq!(Backup::open(&store).unwrap().groups[0].earliest(), Point { index: 30, taken_ms: 30 });
}

#[tokio::test]
async fn a_new_series_replaces_the_old_one_only_once_it_is_complete() {
    let (_directory, store, old) = archive(&[10]).await;
    let (leader, mut new) =
        (Leader { purged: Some(20), ..Leader::default() }, old.successor(30, Owner::default()));
    new.describe("g", vec![1], 2);
    for count in 0..6 {
        new.append(leader.pieces(new.last(), 30).take(count).boxed(), &|_| ()).await.unwrap_err();
        assert_eq!(indexes(&store).unwrap(), Vec::from_iter(0..=10));
    }
    assert!(Backup::open(&store).unwrap().warnings[0].contains("is not used"));
    leader.upload(&mut new, &[30]).await;
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(21..=30));
    assert_eq!(group_at(&store, 5).latest().index, 10);
    assert!(Backup::open_at(&store, Some(UnixMillis(15))).unwrap().warnings[0].contains("in a gap"));

    for (horizon_ms, left) in [(29, 2), (30, 1)] {
        let all = Series::all(&store, 1).await.unwrap();
        new.survey().await.unwrap().expire(horizon_ms, &all).await.unwrap();
        assert_eq!(Series::all(&store, 1).await.unwrap().len(), left);
    }
}

#[tokio::test]
async fn a_long_upload_is_split_into_objects() {
    let (_directory, store, mut series) = archive(&[1]).await;
    let payload_bytes = usize::try_from(upload::OBJECT_BYTES / 2).unwrap();
    Leader { payload_bytes, ..Leader::default() }.upload(&mut series, &[12]).await;
    assert_eq!(files(&series, "log").len(), 7);
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(0..=12));
}

#[tokio::test]
async fn backups_and_archives_do_not_share_a_place() {
    let (directory, store, _) = archive(&[1]).await;
    let refusal = async |cluster, layout| claim(&store, cluster, layout).await.unwrap_err().to_string();
    assert!(refusal("shop", Layout::Archive).await.contains("an archive of cluster bank"));
    assert!(refusal("bank", Layout::Series).await.contains("contains an archive"));
    assert!(crate::Run::begin(directory.path(), "bank").is_err());
}

#[tokio::test]
async fn a_history_that_a_recovery_replaced_does_not_win_by_writing_later() {
    let (_directory, store, old) = archive(&[10]).await;
    let mut recovered = old.successor(11, Owner { id: 1, recoveries: 1, ..Owner::default() });
    Leader { salt: 100, ..Leader::default() }.upload(&mut recovered, &[12]).await;
    Leader::default().upload(&mut recovered.successor(13, Owner::default()), &[20]).await;
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(0..=12));
}

#[tokio::test]
async fn a_first_upload_that_starts_again_with_a_later_snapshot_leaves_no_gap() {
    let (_directory, store, mut series) = archive(&[]).await;
    series.append(Leader::default().pieces(None, 9).take(3).boxed(), &|_| ()).await.unwrap_err();
    Leader { purged: Some(5), ..Leader::default() }.upload(&mut series, &[9]).await;
    Backup::open(&store).unwrap().verify().unwrap();
}

#[tokio::test]
async fn a_restore_asks_which_of_two_concurrent_histories_is_meant() {
    let (_directory, store, mut production) = archive(&[10]).await;
    let mut drill = production.successor(11, Owner { id: 1, recoveries: 1, ..Owner::default() });
    Leader { salt: 100, ..Leader::default() }.upload(&mut drill, &[12]).await;
    Leader::default().upload(&mut production, &[7_000]).await;
    let error = Backup::open(&store).unwrap_err().to_string();
    for (series, last) in [(production, 7_000), (drill, 12)] {
        assert!(error.contains(&format!("--series {}", series.folder())), "{error}");
        assert_eq!(indexes(&store.clone().for_restore(&[series.folder()])).unwrap().last(), Some(&last));
    }
}

#[tokio::test]
async fn an_unchanged_part_is_uploaded_once_and_stays_while_a_snapshot_has_it() {
    let (_directory, store, mut series) = archive(&[10, 20, 30, 40]).await;
    series.shares_parts = true;
    let is_part = |path: &PathBuf| path.extension().is_some_and(|of| of == "snapshot");
    let parts = || Vec::from_iter(files(&series, "base").into_iter().filter(is_part));
    for purged in [15, 25] {
        let mut pieces: Vec<_> =
            Leader { purged: Some(purged), ..Leader::default() }.pieces(None, purged + 5).collect().await;
        let (content, last) = (b"a kept file".to_vec(), Some(LogMark { index: purged, chain: purged }));
        let kept =
            BackupChunk { crc32c: crc32c::crc32c(&content), content: content.into(), last, segment: None };
        pieces.insert(1, Ok(BackupPiece { piece: Some(Piece::Chunk(kept)) }));
        series.add_base(stream::iter(pieces).boxed()).await.unwrap();
    }
    assert_eq!(parts().len(), 3);
    series.survey().await.unwrap().expire(30, &[]).await.unwrap();
    assert_eq!(parts().len(), 2);
    Backup::open(&store).unwrap().verify().unwrap();
    assert_eq!(indexes(&store).unwrap(), Vec::from_iter(26..=40));
}

/// The terms of the entries of each history that a restore offers.
fn terms_of_each_history(store: &Store) -> Vec<Vec<u64>> {
    let error = Backup::open(store).unwrap_err().to_string();
    let names = error.split("--series ").skip(1).filter_map(|rest| rest.split(' ').next());
    let terms = |name: &str| {
        let entries = entries(&store.clone().for_restore(&[name.to_owned()])).unwrap();
        entries.iter().map(|entry| entry.term).collect()
    };
    names.map(terms).collect()
}

#[tokio::test]
async fn a_restore_asks_which_of_two_histories_in_a_series_is_meant() {
    for ends in [&[5][..], &[6], &[4, 7]] {
        let (_directory, store, mut original) = archive(&[3]).await;
        Leader { salt: 100, ..Leader::default() }.upload(&mut original.clone(), &[6, 9]).await;
        Leader::default().upload(&mut original, ends).await;
        let own = vec![0; *ends.last().unwrap() as usize + 1];
        assert_eq!(terms_of_each_history(&store), [own, vec![0, 0, 0, 0, 100, 100, 100, 100, 100, 100]]);
    }
}

#[tokio::test]
async fn the_head_of_an_idle_history_contradicts_the_entries_of_a_copy() {
    let (_directory, store, mut original) = archive(&[1]).await;
    Leader { salt: 100, ..Leader::default() }.upload(&mut original.clone(), &[2]).await;
    original.head.latest.taken_ms = 60_000;
    json_file::put(&store, &original.key(HEAD), &original.head).await.unwrap();
    assert_eq!(terms_of_each_history(&store), [vec![0, 0], vec![0, 0, 100]]);
}
