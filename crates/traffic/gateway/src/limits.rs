//! Limits and timeouts of the gateway, with the rationale for each value.

use std::time::Duration;

use dujiang_api::net::rate_limit::Rate;

/// The longest time that the gateway holds a request for an unavailable unit before responding with `unit.unavailable`:
/// twice a typical failover, and below common client timeouts.
pub const HOLD_MAX: Duration = Duration::from_secs(10);
/// The longest time that the gateway holds a request for an unavailable unit of an application behind sidecars, whose
/// clients do not retry. It is longer than a failover with the timing profile `patient`.
pub const SIDECAR_HOLD_MAX: Duration = Duration::from_secs(30);
/// The most requests that may wait for one unavailable unit, across all threads: about 30 s at 300 requests/s. Further
/// requests are refused as overload.
pub const HELD_PER_UNIT_MAX: u64 = 10_000;
/// The most requests that one thread forwards to a unit at a time when the unit's hold ends. The other held requests
/// follow in the order of their arrival, and reuse the connections of the first requests.
pub const RELEASED_PER_UNIT_MAX: usize = 16;
/// The longest time that a request waits for its turn after a hold, so that slow requests cannot block the other requests.
pub const RELEASE_WAIT_MAX: Duration = Duration::from_secs(1);
/// The default limit on the memory for buffered request bodies, across all threads. Beyond it, bodies are not buffered
/// in memory, and a streamed body cannot be retried. The built-in environment has the same amount again for itself.
pub const BUFFERED_BYTES_MAX: usize = 64 << 20;
/// The largest request body that the gateway buffers in memory. Buffering lets it retry the request, and shields
/// instances from slow clients.
pub const REPLAY_BODY_BYTES_MAX: usize = 64 << 10;
/// The disk space per thread for storing request bodies that are too large for memory, so that they can be retried. It
/// is used only for applications behind sidecars. Beyond it, bodies are streamed.
pub const SPOOLED_BYTES_MAX: usize = 1 << 30;
/// The delay before the gateway's first retry of a request, unless a new routing table ends the wait. It doubles with
/// each retry, up to `BACKOFF_MAX`.
pub const BACKOFF_FIRST: Duration = Duration::from_millis(5);
/// The longest backoff between the gateway's retries of a request. On average, half of it is added to the latency.
pub const BACKOFF_MAX: Duration = Duration::from_millis(100);

/// The size limit of the request line and headers. HAProxy and nginx default to 8 to 16 KiB.
pub const HEAD_BYTES_MAX: usize = 16 << 10;
/// The default size limit of a request body, which is ample for API calls.
pub const BODY_BYTES_MAX: u64 = 8 << 20;
/// The most client connections over all threads. Each costs up to 2 x `HEAD_BYTES_MAX`: 256 MiB if all are malicious.
pub const CONNECTIONS_MAX: usize = 8_192;
/// The most connections to all published TCP ports. Each costs two sockets and about 64 KiB: 512 MiB in total.
pub const PUBLISHED_CONNECTIONS_MAX: usize = 8_192;
/// The default limit on the connections to the published TCP ports of one tenant, which leaves room for other tenants.
pub const PUBLISHED_CONNECTIONS_PER_TENANT_MAX: usize = 1_024;
/// The requests per second that one client address may send to one application without an API key, unless a traffic
/// policy sets a rate. The value suits a whole province's customers behind one address translator.
pub const ANONYMOUS_REQUESTS_PER_S_MAX: u32 = 20_000;
/// The most requests that one thread may have in flight to one unit by default. Beyond it, the unit counts as
/// overloaded.
pub const IN_FLIGHT_PER_UNIT_MAX: u64 = 4_096;

/// The default time within which a client must send a request's line and headers, before the gateway closes the
/// connection.
pub const HEADER_READ_MAX: Duration = Duration::from_secs(10);
/// The default time within which a client must send a whole request body that the gateway buffers in memory.
pub const BODY_READ_MAX: Duration = Duration::from_secs(20);
/// The default time for which a streamed request or response body may make no progress, before the gateway aborts it.
pub const STALL_MAX: Duration = Duration::from_secs(20);
/// The most concurrent streams that a client may open on one HTTP/2 connection. It is the minimum that RFC 9113
/// recommends.
pub const STREAMS_MAX: u32 = 100;
/// The default time for which a client connection may stay idle between requests, before the gateway closes it.
pub const IDLE_MAX: Duration = Duration::from_secs(75);
/// The default timeout for connecting to an instance, another gateway or an external system. It allows one SYN
/// retransmission (1 s) between regions.
pub const CONNECT_MAX: Duration = Duration::from_millis(1_500);
/// The default time that the gateway waits for an upstream to start responding, on a route without its own timeout. It
/// is above applications' lock and statement timeouts.
pub const FIRST_BYTE_MAX: Duration = Duration::from_secs(15);
/// The longest time from a request's arrival until its response head, including retries and holding. A route's own
/// timeout extends it for an attempt in progress. It does not apply to applications behind sidecars.
pub const TOTAL_MAX: Duration = Duration::from_secs(40);
/// How often each worker thread checks its connections and requests for timeouts, and thus the resolution of the
/// gateway's timeouts.
pub const TICK: Duration = Duration::from_millis(250);

/// The most idle connections that each thread keeps to one upstream for reuse. It matches an instance's concurrency
/// limit, to avoid connection churn.
pub const POOL_IDLE_PER_TARGET_MAX: usize = 2_048;
/// How long the gateway keeps an idle connection to an upstream for reuse, before it closes the connection.
pub const POOL_IDLE_MAX: Duration = Duration::from_secs(30);
/// The longest time that a pooled upstream connection may have been idle, to be used for a request that cannot be
/// resent. It is below any server's idle timeout, so that the server is not about to close the connection.
pub const POOL_FRESH_MAX: Duration = Duration::from_secs(1);
/// The number of reads that one thread sends to a program in close succession, before the thread borrows connections
/// from the program's sidecar. The few reads of one web page do not repay a bypass.
pub const READS_BEFORE_BYPASS: u32 = 16;
/// How long a thread borrows no connection from a sidecar, after a bypass was refused or did not pay off.
pub const BYPASS_PAUSE: Duration = Duration::from_secs(1);
/// The shortest time between two attempts of a thread to open a multiplexed connection to an instance.
pub const MULTIPLEX_RETRY: Duration = Duration::from_secs(1);
/// The size limit of a response's status line and headers.
pub const RESPONSE_HEAD_BYTES_MAX: usize = 64 << 10;
/// The most header fields in a request, which is hyper's default limit.
pub const HEADERS_MAX: usize = 100;
/// The number of bytes by which the gateway enlarges the buffer for reading from an upstream connection. It fits most
/// responses.
pub const READ_BYTES: usize = 8 << 10;
/// The least free space, in bytes, that an upstream connection's buffer must have before a read. With less, the buffer
/// is enlarged by `READ_BYTES`.
pub const READ_BYTES_MIN: usize = 1 << 10;
/// The size limit for parsing a problem document from an upstream. Larger documents are forwarded without being parsed.
pub const PROBLEM_BYTES_MAX: usize = 16 << 10;

/// How long the gateway waits after a successful readiness probe of an application instance, before it probes again.
pub const PROBE_INTERVAL: Duration = Duration::from_millis(500);
/// How long the gateway waits after a failed readiness probe of an application instance, before it probes again. It is
/// short, so that a recovered instance soon gets requests.
pub const PROBE_DOWN_INTERVAL: Duration = Duration::from_millis(100);
/// How long the gateway waits for an application instance to answer a readiness probe, before the probe counts as
/// failed.
pub const PROBE_TIMEOUT: Duration = Duration::from_secs(1);
/// The size limit of an instance's response to a readiness probe, in which a sidecar reports the counts of its direct
/// calls. The counts in a larger response are ignored.
pub const PROBE_BYTES_MAX: u64 = 1 << 20;
/// How long the gateway waits for a sidecar's answer on whether it has drained a unit. A sidecar that does not answer
/// counts as drained. This is well below the deadline of a move.
pub const DIRECT_DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of consecutive failed readiness probes after which the gateway marks an instance as down, and sends it no
/// requests.
pub const PROBE_FAILURES: u32 = 2;
/// The number of consecutive request failures after which the circuit breaker ejects an instance: it gets no requests
/// for `EJECTION_TIME`.
pub const PASSIVE_FAILURES: u32 = 3;
/// How long an instance gets no requests after the circuit breaker has ejected it. It then gets one trial request.
pub const EJECTION_TIME: Duration = Duration::from_millis(500);

/// The interval of the gateway's regular reports to the control plane. A new routing table or a drained unit is
/// reported at once.
pub const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two reports of the gateway to a control server, so that a burst of changes goes into one
/// report.
pub const REPORT_GAP: Duration = Duration::from_millis(2);
/// How long the gateway waits for a control server to accept one of its reports.
pub const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

/// The rate limit for access log entries of routine requests, per thread (20/s), because indexing an entry costs more
/// than proxying the request. Slow, retried and sampled requests are always logged, as are failures other than 429.
pub const ROUTINE_LOG_RATE: Rate = Rate::new(100, Duration::from_millis(50));
/// The latency from which a request counts as slow, and is written to the access log regardless of the log's rate
/// limit.
pub const SLOW: Duration = Duration::from_secs(1);
/// The rate limit, per thread, at which the gateway samples new distributed traces (2/s).
pub const SAMPLE_RATE: Rate = Rate::new(10, Duration::from_millis(500));
/// Queued access log entries per thread. Further entries are dropped and counted, so requests never wait for
/// the disk.
pub const ACCESS_LOG_QUEUE: usize = 8_192;
/// The most entries per thread that wait to be written to the response journal, which records the writes that were
/// acknowledged to clients. Further entries are dropped and counted.
pub const JOURNAL_QUEUE: usize = 8_192;
/// How long the response journal's writer waits after an entry, to collect more entries for the same write. Waking the
/// writer for each entry would cost more than the request.
pub const JOURNAL_BATCH_DELAY: Duration = Duration::from_millis(5);
/// How long a gateway that is shutting down waits for its requests in flight to finish.
pub const DRAIN_MAX: Duration = Duration::from_secs(5);
/// The most concurrent connections to the gateway's admin listener. Each sidecar keeps one open, to poll for routing
/// changes.
pub const ADMIN_CONNECTIONS_MAX: usize = 4_096;
/// The longest time that the gateway holds a long poll from a sidecar or a DMZ gateway for a newer routing table,
/// before it responds with the current table.
pub const LONG_POLL_MAX: Duration = Duration::from_secs(5);
