//! Reads one directory of a bucket through the S3 API of SeaweedFS.

use axum::http::Method;
use dujiang_service::s3::xml;

use super::walk::{Directories, DirectoryPage, Object, Read};
use crate::error::Error;
use crate::request::{S3Request, decode};
use crate::upstream::Upstream;

/// A bucket in SeaweedFS, read one directory at a time, so that the S3 gateway can build complete and ordered listings
/// of its objects.
pub(crate) struct SeaweedBucket<'a> {
    pub(crate) upstream: &'a Upstream,
    pub(crate) uid: &'a str,
}

impl SeaweedBucket<'_> {
    /// Whether an object with the key `directory`, which ends with a slash, has been uploaded.
    pub(crate) async fn has_folder_marker(&self, directory: &str) -> Result<bool, Error> {
        let first_page = Read {
            directory: directory.to_owned(),
            start_after: String::new(),
            entries_max: 2,
        };

        let page = self.read(&first_page).await?;
        Ok(page.objects.iter().any(|object| object.key == directory))
    }
}

impl Directories for SeaweedBucket<'_> {
    async fn read(&self, read: &Read) -> Result<DirectoryPage, Error> {
        // SeaweedFS skips entries with its own continuation tokens, and with a prefix that ends inside a name.
        // The keys are URL-encoded, because XML cannot carry every character.
        let request = S3Request::new(Method::GET, "")
            .with("list-type", "2")
            .with("delimiter", "/")
            .with("encoding-type", "url")
            .with("prefix", &read.directory)
            .with("start-after", &read.start_after)
            .with("max-keys", &read.entries_max.to_string());

        let document = self.upstream.read(self.uid, request).await?;
        parse(&document).ok_or(Error::Incomplete)
    }
}

fn parse(document: &str) -> Option<DirectoryPage> {
    let path =
        |element: &str, name: &str| decode(&xml::text(element, name)?.replace('+', " ")).ok();
    let mut page = DirectoryPage {
        is_truncated: xml::text(document, "IsTruncated")? == "true",
        ..DirectoryPage::default()
    };

    for element in xml::all(document, "Contents") {
        page.objects.push(Object {
            key: path(element, "Key")?,
            size_bytes: xml::text(element, "Size")?.parse().ok()?,
            etag: xml::text(element, "ETag")?,
            last_modified: xml::text(element, "LastModified")?,
        });
    }
    for element in xml::all(document, "CommonPrefixes") {
        page.directories.push(path(element, "Prefix")?);
    }

    Some(page)
}
