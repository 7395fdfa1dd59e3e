//! Plain access to the objects of a store, for the messages that were evicted to it.

use std::ops::Range;

use bytes::Bytes;

use crate::{Result, Store};

impl Store {
    /// Fails unless the whole object has `size` bytes.
    pub async fn read_object(&self, key: &str, range: Range<u64>, size: u64) -> Result<Bytes> {
        self.get_range(key, range, size).await
    }

    /// The object is durable when this succeeds.
    pub async fn write_object(&self, key: &str, content: Bytes) -> Result<()> {
        self.put(key, vec![content], ()).await
    }

    /// The name within `folder` and the size of each object there.
    pub async fn list_objects(&self, folder: &str) -> Result<Vec<(String, u64)>> {
        self.list(folder, |name, size| Some((name.to_owned(), size))).await
    }

    pub async fn delete_objects(&self, folder: &str, names: Vec<String>) -> Result<()> {
        self.delete(folder, names).await
    }
}
