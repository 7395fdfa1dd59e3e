//! Scripts that were written against a release read sizes from its tables.

use crate::cluster::{Secured, Who};

#[tokio::test(flavor = "multi_thread")]
async fn released_columns_have_exact_sizes_in_a_pipe() {
    let cluster = Secured::start_small().await;
    for (command, column) in [("admin cluster status", 9), ("admin retention", 1)] {
        let (has_succeeded, output) = cluster.type_in(Who::ROOT, command);
        assert!(has_succeeded, "{output}");
        let row = output.lines().skip_while(|line| !line.starts_with("GROUP")).nth(1).unwrap();
        let size = row.split_whitespace().nth(column).unwrap();
        assert!(size.parse::<u64>().is_ok(), "{command}: {output}");
    }
}
