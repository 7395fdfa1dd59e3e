//! Where blocking work runs, such as reads of mapped files and scans of every queue: not on a thread that serves
//! requests. A simulation has no other threads, and does it in place.

use ledgermq_edge::request::NotExecuted;

use super::bucket::misses;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Blocking {
    ThreadPool,
    InPlace,
}

impl Blocking {
    pub(crate) async fn run<T: Send + 'static>(
        self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, NotExecuted> {
        match self {
            Self::ThreadPool => tokio::task::spawn_blocking(misses::inherited(work)).await.map_err(|error| {
                match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    Err(_) => NotExecuted::Stopping,
                }
            }),
            Self::InPlace => Ok(work()),
        }
    }
}
