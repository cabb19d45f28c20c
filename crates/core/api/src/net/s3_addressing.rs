//! Where a request to an S3 service names its bucket. Every S3 client of the platform follows this one setting.

use std::net::Ipv4Addr;

use dujiang_types::FieldErrors;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// The domains of the services that refuse a bucket in the path: Aliyun OSS, Tencent COS and Huawei OBS.
const VIRTUAL_HOST_DOMAINS: [&str; 3] = [".aliyuncs.com", ".myqcloud.com", ".myhuaweicloud.com"];

/// Where a request to an S3 service names its bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "kebab-case")]
pub enum S3Addressing {
    /// In the path: `https://ENDPOINT/BUCKET/KEY`.
    Path,
    /// In the host name: `https://BUCKET.ENDPOINT/KEY`.
    VirtualHost,
}

fn host_of(endpoint: &str) -> String {
    let host = endpoint.split(':').next().unwrap_or_default();
    host.to_ascii_lowercase()
}

impl S3Addressing {
    /// The `chosen` style, or else the style that the service at `endpoint` is known to need.
    pub fn resolve(chosen: Option<Self>, endpoint: &str) -> Self {
        let host = host_of(endpoint);
        let mut domains = VIRTUAL_HOST_DOMAINS.iter();

        match chosen {
            Some(style) => style,
            None if domains.any(|domain| host.ends_with(domain)) => Self::VirtualHost,
            None => Self::Path,
        }
    }

    /// The `Host` header and the path of a request for `key`, or for the bucket itself if `key` is empty. The path is
    /// not percent-encoded.
    pub fn locate(self, endpoint: &str, bucket: &str, key: &str) -> (String, String) {
        // A proxy may remove the default port from the header, which would invalidate the signature.
        let endpoint = endpoint.trim_end_matches(":443");

        match self {
            Self::Path if key.is_empty() => (endpoint.to_owned(), format!("/{bucket}")),
            Self::Path => (endpoint.to_owned(), format!("/{bucket}/{key}")),
            Self::VirtualHost => (format!("{bucket}.{endpoint}"), format!("/{key}")),
        }
    }

    pub(crate) fn validate(chosen: Option<Self>, endpoint: &str, errors: &mut FieldErrors) {
        errors.require(
            chosen != Some(Self::VirtualHost) || host_of(endpoint).parse::<Ipv4Addr>().is_err(),
            "spec.s3.addressing",
            "`virtual-host` needs a host name in `endpoint`, not an IP address",
        );
    }
}

#[cfg(test)]
mod tests {
    use super::S3Addressing::{Path, VirtualHost};
    use super::*;

    #[test]
    fn names_the_bucket_where_the_service_expects_it() {
        let oss = "oss-cn-chengdu.aliyuncs.com";
        for (chosen, endpoint, key, expected) in [
            (
                None,
                "minio.example:9000",
                "a/b",
                "minio.example:9000/backups/a/b",
            ),
            (None, "minio.example:443", "", "minio.example/backups"),
            (
                Some(VirtualHost),
                "s3.example:9000",
                "a",
                "backups.s3.example:9000/a",
            ),
            (None, oss, "", "backups.oss-cn-chengdu.aliyuncs.com/"),
            (
                Some(Path),
                oss,
                "a",
                "oss-cn-chengdu.aliyuncs.com/backups/a",
            ),
            (
                None,
                "cos.ap-chengdu.myqcloud.com:443",
                "a",
                "backups.cos.ap-chengdu.myqcloud.com/a",
            ),
        ] {
            let style = S3Addressing::resolve(chosen, endpoint);
            let (host, path) = style.locate(endpoint, "backups", key);
            assert_eq!(host + &path, expected);
        }
    }
}
