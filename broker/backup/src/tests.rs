use std::fs;
use std::io::Read as _;

use ledgermq_proto::admin::backup_piece::Piece;
use ledgermq_proto::admin::{BackupChunk, BackupHead, BackupPiece, LogMark};

use super::*;

/// A leader's answer: one entry in each chunk, and three in each segment.
fn stream(run: &GroupRun, last_index: u64) -> Vec<BackupPiece> {
    let head = BackupHead { group_id: 1, last_index, taken_ms: 1, ..BackupHead::default() };
    let chunks = (run.request().after.map_or(0, |last| last.index + 1)..=last_index).map(|index| {
        let content = index.to_string().into_bytes();
        let (crc32c, last) = (crc32c::crc32c(&content), Some(LogMark { index, chain: index }));
        Piece::Chunk(BackupChunk { content: content.into(), crc32c, last, segment: Some(index / 3) })
    });
    [Piece::Head(head)].into_iter().chain(chunks).map(|piece| BackupPiece { piece: Some(piece) }).collect()
}

fn back_up(directory: &Path, last_index: u64, pieces_max: usize) -> Result<(), BackupError> {
    let run = Run::begin(directory, "bank")?;
    let mut group = run.group(1, "g")?;
    stream(&group, last_index).into_iter().take(pieces_max).try_for_each(|piece| group.take(piece))?;
    group.finish()?;
    run.finish(vec![1], None)
}

fn open(directory: &Path) -> Result<Backup> {
    Backup::open(&Store::directory(directory))
}

fn log_of(directory: &Path) -> String {
    let mut log = String::new();
    open(directory).unwrap().groups[0].log_files(0).read_to_string(&mut log).unwrap();
    log
}

#[test]
fn a_run_that_ends_anywhere_spoils_nothing_and_the_next_one_goes_on() {
    for pieces in 0..=5 {
        let directory = tempfile::tempdir().unwrap();
        let directory = directory.path();
        back_up(directory, 4, pieces).unwrap_err();
        assert!(open(directory).unwrap_err().to_string().contains("no finished backup"));
        back_up(directory, 4, usize::MAX).unwrap();
        back_up(directory, 9, pieces).unwrap_err();
        assert!(log_of(directory).starts_with("01234"));
        back_up(directory, 9, usize::MAX).unwrap();
        assert_eq!(log_of(directory), "0123456789");
    }
}

#[test]
fn every_wrong_byte_and_every_cut_is_found_and_its_file_named() {
    let directory = tempfile::tempdir().unwrap();
    back_up(directory.path(), 5, usize::MAX).unwrap();
    let another = fs::read(directory.path().join("1/00000001.log")).unwrap();
    for name in ["backup.json", "1/files.json", "1/00000000.log"] {
        let path = directory.path().join(name);
        let whole = fs::read(&path).unwrap();
        let flipped = (0..whole.len()).map(|at| [&whole[..at], &[whole[at] ^ 1], &whole[at + 1..]].concat());
        let cut = (0..whole.len()).map(|at| whole[..at].to_vec());
        for damaged in flipped.chain(cut).chain([another.clone()]) {
            fs::write(&path, damaged).unwrap();
            let error = open(directory.path()).and_then(|backup| backup.verify()).unwrap_err();
            assert_eq!(error.path, path, "{error}");
        }
        fs::write(&path, whole).unwrap();
    }
    open(directory.path()).unwrap().verify().unwrap();
}

#[test]
fn a_directory_in_use_of_another_cluster_or_without_a_file_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    back_up(directory.path(), 5, usize::MAX).unwrap();
    let refusal = |cluster| Run::begin(directory.path(), cluster).err().unwrap().to_string();
    assert!(refusal("shop").contains("of cluster bank"));
    let run = Run::begin(directory.path(), "bank").unwrap();
    assert!(refusal("bank").contains("another backup is being written"));
    fs::remove_file(directory.path().join("1/00000000.log")).unwrap();
    assert!(run.group(1, "g").err().unwrap().to_string().contains("00000000.log: is missing"));
}
