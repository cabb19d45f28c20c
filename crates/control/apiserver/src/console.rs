//! Serves the console's static files, with security headers.

use axum::Router;
use axum::extract::Request;
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use dujiang_control_core::error::ApiError;
use dujiang_types::Code;
use rust_embed::Embed;

use crate::authn::sessions;

/// The web console's static files, which `npm run build` has written to `console/dist`, and which the control server
/// serves.
#[derive(Embed)]
#[folder = "../../../console/dist"]
struct Console;

const INDEX: &str = "index.html";
/// The directory of the console's files whose names contain a hash of their content, and which browsers may therefore
/// cache for a year.
const HASHED: &str = "assets/";
/// The file name suffix of the console's static files that are already compressed with gzip.
const GZIP_SUFFIX: &str = ".gz";

/// Security headers: same-origin content only, no inline scripts or styles, no framing.
const HEADERS: [(HeaderName, HeaderValue); 6] = [
    (
        header::CONTENT_SECURITY_POLICY,
        HeaderValue::from_static(
            "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data:; font-src 'self'; \
             connect-src 'self'; manifest-src 'self'; base-uri 'none'; form-action 'self'; frame-ancestors 'none'",
        ),
    ),
    (
        header::X_CONTENT_TYPE_OPTIONS,
        HeaderValue::from_static("nosniff"),
    ),
    (header::X_FRAME_OPTIONS, HeaderValue::from_static("DENY")),
    (
        header::REFERRER_POLICY,
        HeaderValue::from_static("no-referrer"),
    ),
    (
        HeaderName::from_static("cross-origin-opener-policy"),
        HeaderValue::from_static("same-origin"),
    ),
    (
        HeaderName::from_static("cross-origin-resource-policy"),
        HeaderValue::from_static("same-origin"),
    ),
];

/// The value of the `Strict-Transport-Security` header, which tells browsers to use only HTTPS for this host for one
/// year (RFC 6797).
const HSTS: HeaderValue = HeaderValue::from_static("max-age=31536000");

/// Cookie prefix that browsers accept only from this host over TLS.
const HOST_PREFIX: &str = "__Host-";

/// The paths outside `/v1/` and `/api/` that belong to the API, and therefore are not served from the console's files.
const API_PATHS: [&str; 4] = ["healthz", "readyz", "metrics", "openapi.json"];

/// Wraps the API router so that it also serves the web console's files, and adds security headers to every response.
pub(crate) fn router(api: Router) -> Router {
    api.layer(middleware::from_fn(static_files))
        .layer(middleware::from_fn(security_headers))
}

/// Adds the console to the API router of a TLS listener: like [`router`], plus HSTS and `Secure` cookies.
pub(crate) fn router_over_tls(api: Router) -> Router {
    router(api).layer(middleware::from_fn(require_tls))
}

/// Serves every non-API path from the console's files.
async fn static_files(request: Request, next: Next) -> Response {
    match request.uri().path().strip_prefix('/') {
        Some(path) if !is_api_path(path) => file(request.method(), path, request.headers()),
        _ => next.run(request).await,
    }
}

fn is_api_path(path: &str) -> bool {
    path == "v1" || path.starts_with("v1/") || path.starts_with("api/") || API_PATHS.contains(&path)
}

async fn security_headers(request: Request, next: Next) -> Response {
    let is_api = request
        .uri()
        .path()
        .strip_prefix('/')
        .is_some_and(is_api_path);
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.extend(HEADERS);

    // The API relays responses of single hosts. If a browser opens such a response as a page, no script may run.
    if is_api {
        let policy = HeaderValue::from_static(
            "default-src 'none'; form-action 'none'; frame-ancestors 'none'",
        );
        headers.insert(header::CONTENT_SECURITY_POLICY, policy);
    }

    // API responses are private and must not be cached.
    headers
        .entry(header::CACHE_CONTROL)
        .or_insert(HeaderValue::from_static("no-store"));
    response
}

/// Rewrites the `Cookie` header of a request over TLS for the handlers: removes the `__Host-` prefix from cookie names,
/// and drops a session cookie without that prefix, which another host could have set. `None` if no cookie remains.
fn host_cookies(headers: &HeaderMap) -> Option<HeaderValue> {
    let cookies = sessions::cookies(headers).filter_map(|(name, value)| {
        let own = name
            .strip_prefix(HOST_PREFIX)
            .or_else(|| (name != sessions::COOKIE).then_some(name))?;
        Some(format!("{own}={value}"))
    });
    HeaderValue::from_str(&cookies.collect::<Vec<_>>().join("; "))
        .ok()
        .filter(|cookies| !cookies.is_empty())
}

/// Middleware for the console's TLS listener. It adds the HSTS header and marks all response cookies `Secure`. The
/// session cookie gets the `__Host-` prefix, and is accepted only with it.
async fn require_tls(mut request: Request, next: Next) -> Response {
    let cookies = host_cookies(request.headers());
    request.headers_mut().remove(header::COOKIE);
    request
        .headers_mut()
        .extend(cookies.map(|cookies| (header::COOKIE, cookies)));

    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    headers.insert(header::STRICT_TRANSPORT_SECURITY, HSTS);
    if let header::Entry::Occupied(mut cookies) = headers.entry(header::SET_COOKIE) {
        for cookie in cookies.iter_mut() {
            let is_session = cookie.as_bytes().starts_with(sessions::COOKIE.as_bytes());
            let prefix = if is_session { HOST_PREFIX } else { "" };
            let secure = [prefix.as_bytes(), cookie.as_bytes(), b"; Secure"].concat();
            if let Ok(secure) = HeaderValue::from_bytes(&secure) {
                *cookie = secure;
            }
        }
    }

    response
}

/// Serves a file, or the index page for client-side routes.
fn file(method: &Method, path: &str, headers: &HeaderMap) -> Response {
    if !method.is_safe() {
        return ApiError::new(Code::MethodNotAllowed, format!("{method} /{path}")).into_response();
    }

    let (name, asset) = match Console::get(path) {
        Some(asset) => (path, asset),
        // An asset of an older build must not receive the index page.
        None if path.starts_with(HASHED) => {
            return ApiError::new(Code::RouteUnknown, format!("/{path} does not exist"))
                .into_response();
        }
        None => match Console::get(INDEX) {
            Some(page) => (INDEX, page),
            None => return StatusCode::NOT_FOUND.into_response(),
        },
    };

    let cache = if name.starts_with(HASHED) {
        "public, max-age=31536000, immutable"
    } else {
        "no-cache"
    };
    let kind = asset.metadata.mimetype().to_owned();
    let response_headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, cache.to_owned()),
        (header::VARY, header::ACCEPT_ENCODING.to_string()),
    ];

    let compressed = if accepts_gzip(headers) {
        Console::get(&format!("{name}{GZIP_SUFFIX}"))
    } else {
        None
    };
    match compressed {
        Some(compressed) => (
            [(header::CONTENT_ENCODING, "gzip")],
            response_headers,
            compressed.data,
        )
            .into_response(),
        None => (response_headers, asset.data).into_response(),
    }
}

/// Whether `Accept-Encoding` allows gzip.
fn accepts_gzip(headers: &HeaderMap) -> bool {
    let values = headers
        .get_all(header::ACCEPT_ENCODING)
        .iter()
        .filter_map(|value| value.to_str().ok());
    values.flat_map(|value| value.split(',')).any(|coding| {
        let (name, weight) = coding.split_once(';').unwrap_or((coding, "q=1"));
        let weight = weight
            .trim()
            .strip_prefix("q=")
            .and_then(|weight| weight.parse::<f32>().ok());
        name.trim() == "gzip" && weight.is_some_and(|weight| weight > 0.0)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn accept_encoding(accepted: &'static str) -> HeaderMap {
        HeaderMap::from_iter([(header::ACCEPT_ENCODING, HeaderValue::from_static(accepted))])
    }

    #[test]
    fn negotiates_gzip() {
        for (accepted, expected) in [
            ("gzip, deflate, br, zstd", true),
            ("br;q=1.0, gzip;q=0.8, *;q=0.1", true),
            ("", false),
            ("identity", false),
            ("br, gzip;q=0", false),
        ] {
            assert_eq!(
                accepts_gzip(&accept_encoding(accepted)),
                expected,
                "{accepted:?}"
            );
        }
        assert!(!accepts_gzip(&HeaderMap::new()));
    }

    #[test]
    fn serves_compressed_and_plain() {
        let coding = |headers: &HeaderMap| {
            let page = file(&Method::GET, "units/unit-1", headers);
            assert_eq!(page.headers()[header::CONTENT_TYPE], "text/html");
            page.headers().get(header::CONTENT_ENCODING).cloned()
        };
        assert_eq!(
            coding(&accept_encoding("gzip")),
            Some(HeaderValue::from_static("gzip")),
            "scripts/build-console builds it"
        );
        assert_eq!(coding(&HeaderMap::new()), None);
    }
}
