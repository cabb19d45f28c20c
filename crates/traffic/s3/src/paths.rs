//! Keeps the directories of SeaweedFS apart from the objects of S3.
//!
//! In S3, `a`, `a/` and `a/b` are three unrelated keys. SeaweedFS stores keys as paths, so one entry named `a` stands
//! for the object `a`, for the folder marker `a/`, and for the directory of `a/b`. Without the checks in this file, a
//! directory reads as an empty object, deleting `a/` deletes `a`, and uploading `a/b` hides `a` from listings.

use axum::http::{Method, StatusCode};
use dujiang_service::s3::signature::header_text;
use reqwest::Response;

use crate::error::Error;
use crate::listing::SeaweedBucket;
use crate::request::S3Request;
use crate::upstream::Upstream;

/// The checks of one bucket in SeaweedFS.
pub(crate) struct PathChecks<'a>(SeaweedBucket<'a>);

impl<'a> PathChecks<'a> {
    /// The checks for the bucket with this UID; `None` if the store is not SeaweedFS and needs no checks.
    pub(crate) async fn of(upstream: &'a Upstream, uid: &'a str) -> Result<Option<Self>, Error> {
        let is_seaweedfs = upstream.is_seaweedfs(uid).await?;
        Ok(is_seaweedfs.then_some(Self(SeaweedBucket { upstream, uid })))
    }

    /// Fails if SeaweedFS would apply the request to another key, or would drop the request's body.
    pub(crate) async fn check_request(
        &self,
        request: &S3Request,
        body_bytes: u64,
    ) -> Result<(), Error> {
        // SeaweedFS ignores the conditions and the range in a request for a folder marker, and cannot tag a marker.
        let is_marker = request.key.ends_with('/');
        let has_options = request.headers.keys().any(|name| {
            name == "range" || name == "x-amz-tagging" || name.as_str().starts_with("if-")
        });
        if request.query.contains_key("tagging") || is_marker && has_options {
            let creates = request.method == Method::PUT && request.query.is_empty();
            if !creates {
                self.require_object(&request.key).await?;
            }

            return if is_marker {
                Err(Error::Unsupported(
                    "a condition, a range or a tag on a folder marker".to_owned(),
                ))
            } else {
                Ok(())
            };
        }
        if !matches!(request.method, Method::PUT | Method::POST) {
            return Ok(());
        }

        let has_content =
            body_bytes > 0 || request.method == Method::POST || request.copy_source.is_some();
        if is_marker && has_content {
            return Err(Error::Invalid(
                "a key that ends with `/` can only be created by an empty PutObject",
            ));
        }
        if let Some(source) = &request.copy_source {
            self.require_object(source).await?;
        }

        for (slash, _) in request.key.rmatch_indices('/') {
            if self.has_entry(&request.key[..=slash]).await? {
                break;
            }
            if self.has_entry(&request.key[..slash]).await? {
                return Err(Error::PathConflict);
            }
        }
        Ok(())
    }

    /// Fails if the store's response describes a directory instead of the object `key`. This check follows the
    /// request, so that a read which returns data needs no second request.
    pub(crate) async fn check_response(
        &self,
        method: &Method,
        key: &str,
        response: &Response,
    ) -> Result<(), Error> {
        let status = response.status();
        let has_data =
            status.is_success() && header_text(response.headers(), "content-length") != "0";
        if key.is_empty() || has_data || status == StatusCode::NOT_FOUND {
            return Ok(());
        }

        match (method.is_safe(), status.is_server_error()) {
            (true, false) => self.require_object(key).await,
            (false, true) if !key.ends_with('/') && self.has_entry(&format!("{key}/")).await? => {
                Err(Error::PathConflict)
            }
            _ => Ok(()),
        }
    }

    /// Whether an object has exactly this key.
    pub(crate) async fn has_object(&self, key: &str) -> Result<bool, Error> {
        if key.ends_with('/') {
            self.0.has_folder_marker(key).await
        } else {
            self.has_entry(key).await
        }
    }

    async fn require_object(&self, key: &str) -> Result<(), Error> {
        let exists = self.has_object(key).await?;
        exists.then_some(()).ok_or(Error::NoSuchKey)
    }

    /// Whether `path` is a directory, if it ends with a slash, or else a file.
    async fn has_entry(&self, path: &str) -> Result<bool, Error> {
        let head = S3Request::new(Method::HEAD, path);
        Ok(self.0.upstream.call(self.0.uid, head).await?.is_some())
    }
}
