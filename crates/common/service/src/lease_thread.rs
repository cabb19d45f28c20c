//! The thread on which a process renews or grants leases, so that no other work can delay them.
//!
//! Its tasks must not block, write files or compute for long. A socket is polled by the runtime that opened it, so they
//! also share no connection pool with other tasks. They may log: another thread writes their lines.

use std::sync::LazyLock;

use tokio::runtime::{Builder, Handle, Runtime};

const NAME: &str = "leases";

static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
    let runtime = Builder::new_multi_thread()
        .worker_threads(1)
        .thread_name(NAME)
        .enable_all()
        .build();
    runtime.expect("a starting process can create a thread")
});

/// Returns the Tokio runtime of the dedicated thread that renews and grants leases, so that other work cannot delay
/// them. Tasks spawned on it must not block. The runtime starts on first use and never stops.
pub fn handle() -> &'static Handle {
    RUNTIME.handle()
}

/// Whether the calling code runs on the lease thread, the dedicated thread on which this process renews or grants
/// leases.
pub(crate) fn is_current() -> bool {
    std::thread::current().name() == Some(NAME)
}
