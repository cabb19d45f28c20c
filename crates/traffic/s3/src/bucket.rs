//! Creates, measures and erases one bucket, and enforces its quota.
//!
//! A bucket's usage is the result of the last listing, plus the writes that this gateway has admitted since that
//! listing began. Writes through other gateways count from the next listing on.

use std::sync::Mutex;
use std::time::Duration;

use axum::http::{Method, StatusCode};
use dujiang_api::storage::bucket::{BucketPhase, BucketUsage};
use dujiang_api::storage::object_store::OBJECT_BYTES_MIN;
use dujiang_api::storage::replicated_volume::MARKER_FILE;
use dujiang_assignment::{BucketReport, VolumeState};
use dujiang_service::lock;
use dujiang_service::s3::xml;
use dujiang_types::error::chain;
use jiff::Timestamp;
use tokio::time::Instant;

use crate::error::Error;
use crate::listing::{SeaweedBucket, Walk};
use crate::request::S3Request;
use crate::upstream::Upstream;

/// The shortest time between two attempts to create, measure or erase a bucket. It limits the listings of a bucket that
/// is being written.
const INTERVAL_MIN: Duration = Duration::from_secs(2);
/// The pause after a listing that measures a bucket's usage, as a multiple of the listing's duration. It bounds the
/// load that a large bucket causes.
const PAUSE_FACTOR: u32 = 20;
/// Before a write is checked against the quota, an outdated measurement of the bucket is repeated only if the last
/// listing took less than this. Otherwise the write does not wait.
const WAIT_MAX: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(crate) struct Bucket {
    pub(crate) uid: String,
    /// Whether the bucket stores a volume. Its writes do not pass the gateway, so the usage that its mount
    /// records is read continuously.
    is_volume: bool,
    /// When a request of the bucket's application last ended with a server error.
    pub(crate) failed_at: Mutex<Option<Instant>>,
    state: Mutex<State>,
    /// The lock that is held while the bucket is being created, measured or erased, so that only one such attempt runs
    /// at a time.
    busy: tokio::sync::Mutex<()>,
}

#[derive(Debug, Default)]
struct State {
    report: Option<BucketReport>,
    /// When the last attempt to create, list or erase the bucket ended.
    attempted_at: Option<Instant>,
    /// How long the last successful listing took to measure the bucket's usage. A slower listing is repeated less
    /// often.
    listing_time: Duration,
    listed_bytes: Option<u64>,
    /// The bytes of finished writes that the last listing of the bucket may have missed. They count toward the quota
    /// until the next listing.
    written_bytes: u64,
    in_flight_bytes: u64,
    /// Whether the bucket's usage must be measured again, because a write has been refused or has ended since the last
    /// listing began.
    is_dirty: bool,
}

impl State {
    /// The bytes that still fit into the quota. Fails if the usage is not known yet.
    fn room(&self, quota_bytes: u64) -> Result<u64, Error> {
        let listed = self.listed_bytes.ok_or(Error::Incomplete)?;
        let used = listed.saturating_add(self.written_bytes + self.in_flight_bytes);
        Ok(quota_bytes.saturating_sub(used))
    }

    fn is_stale(&self) -> bool {
        let interval = INTERVAL_MIN.max(self.listing_time * PAUSE_FACTOR);
        self.attempted_at.is_none_or(|at| at.elapsed() >= interval)
    }
}

/// The quota reserved for a write in flight. When the reservation is dropped, its bytes count as used until the next
/// listing, even if the write failed.
pub(crate) struct Reservation<'a> {
    bucket: &'a Bucket,
    bytes: u64,
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut state = lock(&self.bucket.state);
        state.in_flight_bytes -= self.bytes;
        state.written_bytes += self.bytes;
        state.is_dirty = true;
    }
}

impl Bucket {
    pub(crate) fn new(uid: String, is_volume: bool) -> Self {
        Self {
            uid,
            is_volume,
            ..Self::default()
        }
    }

    pub(crate) fn report(&self) -> Option<BucketReport> {
        lock(&self.state).report.clone()
    }

    /// Whether [`Self::reconcile`] should run now to create, measure or erase the bucket. False if the last attempt was
    /// too recent, if the bucket is already erased, or if it is idle and its usage is measured.
    pub(crate) fn has_work(&self, phase: BucketPhase) -> bool {
        let state = lock(&self.state);
        let is_settled = match state.report {
            Some(BucketReport::Erased) => true,
            Some(BucketReport::Measured(_)) => {
                phase != BucketPhase::Erasing && !state.is_dirty && !self.is_volume
            }
            Some(BucketReport::Failed) | None => false,
        };

        !is_settled && state.is_stale()
    }

    /// Tracks a change that needs no quota, such as a deletion. When the returned guard is dropped, the bucket's usage
    /// is marked to be measured again.
    pub(crate) fn track_change(&self) -> Reservation<'_> {
        Reservation {
            bucket: self,
            bytes: 0,
        }
    }

    /// Reserves `bytes` of the bucket's quota for a write, and may first measure the usage again. Fails if the write
    /// would exceed the quota, or if the usage is not known yet. Keep the reservation until the write has ended.
    pub(crate) async fn reserve(
        &self,
        upstream: &Upstream,
        bytes: u64,
        quota_bytes: u64,
    ) -> Result<Reservation<'_>, Error> {
        self.measure_if_quick(upstream).await;
        self.try_reserve(bytes.max(OBJECT_BYTES_MIN), quota_bytes)
    }

    /// The bytes that still fit into the quota, for a writer that asks before it writes.
    pub(crate) async fn room(&self, upstream: &Upstream, quota_bytes: u64) -> Result<u64, Error> {
        self.measure_if_quick(upstream).await;

        // Objects may have been deleted through another gateway.
        let mut state = lock(&self.state);
        state.is_dirty = true;
        state.room(quota_bytes)
    }

    async fn measure_if_quick(&self, upstream: &Upstream) {
        let is_quick = lock(&self.state).listing_time < WAIT_MAX;
        if is_quick {
            self.reconcile(upstream, BucketPhase::Active).await;
        }
    }

    fn try_reserve(&self, bytes: u64, quota_bytes: u64) -> Result<Reservation<'_>, Error> {
        let mut state = lock(&self.state);
        if bytes > state.room(quota_bytes)? {
            // Objects may have been deleted through another gateway.
            state.is_dirty = true;
            return Err(Error::QuotaExceeded);
        }

        state.in_flight_bytes += bytes;
        Ok(Reservation {
            bucket: self,
            bytes,
        })
    }

    /// Creates, measures or erases the bucket, as `phase` requires, and updates its report. Does nothing if the last
    /// attempt was too recent.
    pub(crate) async fn reconcile(&self, upstream: &Upstream, phase: BucketPhase) {
        let _busy = self.busy.lock().await;
        if !lock(&self.state).is_stale() {
            return;
        }

        let result = Box::pin(self.attempt(upstream, phase)).await;
        let report = result.unwrap_or_else(|error| {
            tracing::warn!(
                bucket = self.uid,
                ?phase,
                error = chain(&error),
                "cannot reconcile a bucket"
            );
            BucketReport::Failed
        });

        let mut state = lock(&self.state);
        state.report = Some(report);
        state.attempted_at = Some(Instant::now());
    }

    async fn attempt(
        &self,
        upstream: &Upstream,
        phase: BucketPhase,
    ) -> Result<BucketReport, Error> {
        match phase {
            BucketPhase::Pending => {
                upstream.create_bucket(&self.uid).await?;
                if self.is_volume {
                    upstream.put(&self.uid, MARKER_FILE, String::new()).await?;
                }
            }
            BucketPhase::Active => {}
            BucketPhase::Erasing => {
                return self.erase(upstream).await.map(|()| BucketReport::Erased);
            }
        }

        let started = Instant::now();
        let written_before = {
            let mut state = lock(&self.state);
            state.is_dirty = false;
            state.written_bytes
        };
        let usage = self.measure(upstream).await?;

        let mut state = lock(&self.state);
        state.listing_time = started.elapsed();
        state.listed_bytes = Some(usage.used_bytes);
        state.written_bytes -= written_before;
        Ok(BucketReport::Measured(usage))
    }

    async fn measure(&self, upstream: &Upstream) -> Result<BucketUsage, Error> {
        let mut usage = BucketUsage {
            objects: 0,
            used_bytes: 0,
            measured_at: Timestamp::now(),
        };

        if self.is_volume {
            let request = S3Request::new(Method::GET, VolumeState::FILE);
            if let Some(response) = upstream.call(&self.uid, request).await? {
                let state: VolumeState = response.json().await?;
                usage.objects = state.files;
                usage.used_bytes = state.used_bytes;
            }
            return Ok(usage);
        }

        // Uploads come first, so that one that completes meanwhile is not missed.
        let mut uploads = Listing::uploads();
        while let Some(page) = uploads.next_page(upstream, &self.uid).await? {
            for upload in xml::all(&page, "Upload") {
                usage.used_bytes += self.upload_bytes(upstream, upload).await?;
            }
        }

        let uid = &self.uid;
        if upstream.is_seaweedfs(uid).await? {
            let directories = SeaweedBucket { upstream, uid };
            let mut walk = Walk::new(&directories, "", "");
            while let Some(object) = walk.next().await? {
                usage.objects += 1;
                usage.used_bytes += object.size_bytes.max(OBJECT_BYTES_MIN);
            }
        } else {
            let mut objects = Listing::objects();
            while let Some(page) = objects.next_page(upstream, uid).await? {
                usage.objects += xml::all(&page, "Contents").len() as u64;
                usage.used_bytes += total_size(&page)?;
            }
        }

        // SeaweedFS keeps the directories of deleted objects, which no listing shows.
        let entries = upstream.metadata_entries(&self.uid).await?;
        usage.used_bytes = usage
            .used_bytes
            .max(entries.saturating_mul(OBJECT_BYTES_MIN));

        Ok(usage)
    }

    async fn upload_bytes(&self, upstream: &Upstream, upload: &str) -> Result<u64, Error> {
        let mut parts = Listing::parts(upload)?;
        let mut bytes = OBJECT_BYTES_MIN;
        loop {
            match parts.next_page(upstream, &self.uid).await {
                Ok(Some(page)) => bytes += total_size(&page)?,
                Ok(None) | Err(Error::Status(StatusCode::NOT_FOUND)) => return Ok(bytes),
                Err(error) => return Err(error),
            }
        }
    }

    async fn erase(&self, upstream: &Upstream) -> Result<(), Error> {
        let delete = |key: &str| upstream.call(&self.uid, S3Request::new(Method::DELETE, key));

        // SeaweedFS deletes a bucket with its objects. Other services delete only an empty one.
        match delete("").await {
            Err(Error::Status(StatusCode::CONFLICT)) => {}
            result => return result.map(drop),
        }

        let mut objects = Listing::objects();
        while let Some(page) = objects.next_page(upstream, &self.uid).await? {
            for object in xml::all(&page, "Contents") {
                delete(&required(object, "Key")?).await?;
            }
        }
        delete("").await.map(drop)
    }
}

pub(crate) fn required(document: &str, name: &str) -> Result<String, Error> {
    xml::text(document, name).ok_or(Error::Incomplete)
}

fn total_size(page: &str) -> Result<u64, Error> {
    let mut total = 0;
    for size in xml::all(page, "Size") {
        let bytes: u64 = size.parse().map_err(|_| Error::Incomplete)?;
        total += bytes.max(OBJECT_BYTES_MIN);
    }

    Ok(total)
}

/// The position in a paginated S3 listing of objects, multipart uploads or parts, which the gateway reads page by page
/// to measure or erase a bucket.
pub(crate) struct Listing {
    next: Option<S3Request>,
    /// The elements of a page that locate the next one, each with the parameter that takes its value.
    markers: &'static [(&'static str, &'static str)],
}

impl Listing {
    pub(crate) fn objects() -> Self {
        Self {
            next: Some(
                S3Request::new(Method::GET, "")
                    .with("list-type", "2")
                    .with("max-keys", "1000"),
            ),
            markers: &[("NextContinuationToken", "continuation-token")],
        }
    }

    fn uploads() -> Self {
        Self {
            next: Some(S3Request::new(Method::GET, "").with("uploads", "")),
            markers: &[
                ("NextKeyMarker", "key-marker"),
                ("NextUploadIdMarker", "upload-id-marker"),
            ],
        }
    }

    fn parts(upload: &str) -> Result<Self, Error> {
        let request = S3Request::new(Method::GET, &required(upload, "Key")?);
        Ok(Self {
            next: Some(request.with("uploadId", &required(upload, "UploadId")?)),
            markers: &[("NextPartNumberMarker", "part-number-marker")],
        })
    }

    pub(crate) async fn next_page(
        &mut self,
        upstream: &Upstream,
        uid: &str,
    ) -> Result<Option<String>, Error> {
        let Some(request) = self.next.take() else {
            return Ok(None);
        };

        let page = upstream.read(uid, request.clone()).await?;
        if required(&page, "IsTruncated")? == "true" {
            let mut next = request.clone();
            for (element, parameter) in self.markers {
                next = next.with(parameter, &xml::text(&page, element).unwrap_or_default());
            }
            if next.query == request.query {
                return Err(Error::Incomplete);
            }
            self.next = Some(next);
        }

        Ok(Some(page))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_running_and_finished_writes() {
        let bucket = Bucket::default();
        assert!(bucket.try_reserve(1, 100).is_err(), "the usage is unknown");

        lock(&bucket.state).listed_bytes = Some(30);
        let running = bucket.try_reserve(60, 100).unwrap();
        assert!(bucket.try_reserve(11, 100).is_err());

        drop(running);
        assert!(bucket.try_reserve(11, 100).is_err());
        assert!(bucket.try_reserve(u64::MAX, 100).is_err());
        assert!(bucket.try_reserve(10, 100).is_ok());
    }
}
