//! The data of earlier releases reaches a new replica, and their backups are restored.

use anyhow::Result;

use crate::archives::Start;
use crate::{compaction, directory, messages, streams};

fn check_all(start: Start) -> Result<()> {
    ["bee1e8e", "73eac03", "13f8ec9"].into_iter().try_for_each(|release| messages::check(release, start))?;
    streams::check(start)
}

#[test]
fn released_data_reaches_a_node_with_an_empty_disk() -> Result<()> {
    check_all(Start::LostDisk)?;
    compaction::check(Start::LostDisk)
}

#[test]
fn released_backups_are_restored() -> Result<()> {
    check_all(Start::Backup)
}

#[test]
fn kept_files_of_df06a8f_reach_a_node_with_an_empty_disk() -> Result<()> {
    directory::check(Start::LostDisk)
}

#[test]
fn the_archive_of_df06a8f_is_restored() -> Result<()> {
    directory::check(Start::Backup)
}
