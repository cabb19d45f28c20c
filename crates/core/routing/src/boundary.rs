//! The trust boundary before an application: paths that clients and callers cannot reach and headers that they cannot set.

/// First path segments of the metrics and health endpoints of an instance.
const INTERNAL_ROOTS: [&str; 4] = ["metrics", "healthz", "readyz", "livez"];
/// Prefixes of headers in which proxies describe the client or override the request line.
const PROXY_HEADER_PREFIXES: [&str; 13] = [
    "forwarded",
    "x-real-",
    "x-original-",
    "x-rewrite-",
    "x-http-method",
    "x-method-override",
    "x-remote-",
    "remote-",
    "x-auth-request-",
    "x-ssl-",
    "ssl-client-",
    "x-client-cert",
    "client-cert",
];
/// Further headers in which proxies describe the client or override the request line, matched by their whole name.
const PROXY_HEADERS: [&str; 4] = ["x-host", "x-scheme", "x-url-scheme", "front-end-https"];

/// True for a hop-by-hop header (lower case; RFC 9110, section 7.6.1).
pub fn is_hop_by_hop(name: &str) -> bool {
    matches!(
        name,
        "connection"
            | "keep-alive"
            | "proxy-authenticate"
            | "proxy-authorization"
            | "proxy-connection"
            | "te"
            | "trailer"
            | "transfer-encoding"
            | "upgrade"
    )
}

/// True for a header (in lower case) that only a gateway may set, for every application. As in nginx, this includes all
/// names with characters other than letters, digits and hyphens, because CGI-style servers read `x_real_ip` as
/// `x-real-ip`.
pub fn is_forwarding_header(name: &str) -> bool {
    // CGI turns `Proxy` into the variable `HTTP_PROXY`.
    matches!(name, "forwarded" | "x-real-ip" | "proxy")
        || name.starts_with("x-forwarded")
        || !name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-')
}

/// True for a header (in lower case) that some applications trust because they assume that a proxy has set it, such as
/// `x-original-url` or any name that ends in `-ip`. These headers are in addition to the headers of
/// [`is_forwarding_header`].
pub fn is_proxy_header(name: &str) -> bool {
    PROXY_HEADER_PREFIXES
        .iter()
        .any(|prefix| name.starts_with(prefix))
        || PROXY_HEADERS.contains(&name)
        || name.ends_with("-ip")
}

/// True if a server could resolve `path` to `target`, in the lenient reading of [`is_internal_path`].
pub fn may_resolve_to(path: &str, target: &str) -> bool {
    let normalize = |path: &str| {
        let decoded = percent_decode(&percent_decode(path.as_bytes()));
        let mut names = Vec::new();
        for segment in segments(&decoded) {
            match segment {
                [] | [b'.'] => {}
                [b'.', b'.'] => drop(names.pop()),
                name => names.push(name.to_ascii_lowercase()),
            }
        }
        names
    };

    normalize(path) == normalize(target)
}

/// True if a server could resolve the path (without query) to metrics, health checks, aliases or messages between units.
///
/// Servers normalize differently, so the most lenient reading counts: percent-decoded twice, case-insensitive, with
/// backslashes as separators, and without empty segments, path parameters or file extensions. A disguised `..` could lead
/// anywhere and counts as internal.
pub fn is_internal_path(path: &str) -> bool {
    if path.contains('%') {
        resolves_to_internal(&percent_decode(&percent_decode(path.as_bytes())))
    } else {
        resolves_to_internal(path.as_bytes())
    }
}

/// A request's path in the lenient reading of [`is_internal_path`], so that another spelling evades no traffic policy.
#[derive(Debug)]
pub struct LenientPath {
    names: Vec<Vec<u8>>,
    /// Whether the path has a disguised `..`, which could lead anywhere.
    has_parent_segment: bool,
}

impl LenientPath {
    /// Decodes a path, which must have no query.
    pub fn new(path: &str) -> Self {
        let decoded = percent_decode(&percent_decode(path.as_bytes()));
        let names: Vec<_> = named_segments(&decoded).map(<[u8]>::to_vec).collect();
        Self {
            has_parent_segment: names.iter().any(|name| name == b".."),
            names,
        }
    }

    /// Whether a server could resolve the path to `prefix`, or to a path below `prefix`.
    pub fn may_start_with(&self, prefix: &str) -> bool {
        let mut names = self.names.iter();
        self.has_parent_segment
            || self.may_call(prefix)
            || named_segments(prefix.as_bytes()).all(|expected| {
                names.next().is_some_and(|name| {
                    name.eq_ignore_ascii_case(expected) || is_generic_call(name)
                })
            })
    }

    /// Whether Dubbo could resolve the path to the interface or method that `prefix` names, such as `/shop.Pricing/quote`.
    ///
    /// Dubbo also accepts a context path or a group before the interface, a version after the interface, and a signature
    /// or a format after the method: `/retail/shop.Pricing:1.0/quote~S.json`.
    fn may_call(&self, prefix: &str) -> bool {
        let expected: Vec<&[u8]> = named_segments(prefix.as_bytes())
            .map(|name| before(name, b":"))
            .collect();
        let (interface, method) = match expected[..] {
            [.., interface] if is_interface(interface) => (interface, None),
            [.., interface, method] if is_interface(interface) => (interface, Some(method)),
            _ => return false,
        };

        self.names.windows(2).any(|pair| {
            let called = before(&pair[1], b".~");
            before(&pair[0], b":").eq_ignore_ascii_case(interface)
                && method.is_none_or(|method| {
                    called.eq_ignore_ascii_case(method) || is_generic_call(called)
                })
        })
    }
}

/// Whether a segment has the form of a qualified Java type, such as `shop.Pricing`, unlike `v1.0` or `index.html`.
fn is_interface(segment: &[u8]) -> bool {
    segment
        .windows(2)
        .any(|pair| pair[0] == b'.' && pair[1].is_ascii_uppercase())
}

/// Whether a segment is Dubbo's `$invoke` or `$invokeAsync`, whose first argument can name any method.
fn is_generic_call(segment: &[u8]) -> bool {
    segment.starts_with(b"$invoke")
}

fn named_segments(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    segments(path).filter(|segment| !matches!(segment, [] | [b'.']))
}

fn segments(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| matches!(byte, b'/' | b'\\'))
        .map(|segment| before(segment, b";?#\0").trim_ascii())
}

fn resolves_to_internal(path: &[u8]) -> bool {
    if segments(path).any(|segment| segment == b"..") {
        return true;
    }

    let mut names = named_segments(path);
    let first = names.next().unwrap_or_default();
    let second = names.next().unwrap_or_default();
    let is =
        |segment: &[u8], name: &str| before(segment, b".").eq_ignore_ascii_case(name.as_bytes());
    INTERNAL_ROOTS.iter().any(|root| is(first, root))
        || is(first, "v1") && (is(second, "messages") || is(second, "aliases"))
}

fn before<'a>(bytes: &'a [u8], delimiters: &[u8]) -> &'a [u8] {
    bytes
        .split(|byte| delimiters.contains(byte))
        .next()
        .unwrap_or_default()
}

/// Decodes the `%XX` escapes in a URL path. An invalid escape is kept as it is.
pub(crate) fn percent_decode(mut rest: &[u8]) -> Vec<u8> {
    let mut decoded = Vec::with_capacity(rest.len());
    while let Some((&byte, tail)) = rest.split_first() {
        let digit = |at: usize| u8::try_from(char::from(*tail.get(at)?).to_digit(16)?).ok();
        let (byte, tail) = match (byte, digit(0), digit(1)) {
            (b'%', Some(high), Some(low)) => (high * 16 + low, &tail[2..]),
            _ => (byte, tail),
        };
        decoded.push(byte);
        rest = tail;
    }

    decoded
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn recognizes_a_disguised_metrics_path() {
        for path in ["/app/stats", "//App/stats/", "/app/x/..;/%73tats;a"] {
            assert!(may_resolve_to(path, "/app/stats?format=text"), "{path}");
        }
        assert!(!may_resolve_to("/app/stats/sales", "/app/stats"));
    }

    #[test]
    fn recognizes_disguised_internal_paths() {
        let internal = "/metrics /metrics/ //metrics /METRICS /%6detrics /%256detrics /%2fmetrics /\\metrics /metrics;a=b \
            /;/metrics /.;/metrics /metrics.json /metrics%20 /metrics%00x /metrics%3fx /x/..;/metrics /x%2f..%2fmetrics \
            /x/%252e%252e/metrics /healthz /readyz /v1/messages/1 /v1//Messages/1 /v1/aliases/1";
        for path in internal.split(' ') {
            assert!(is_internal_path(path), "{path}");
        }

        for path in "/ /openapi.json /v1/customers/metrics /metrics-report /v1/orders/1/page.001 /% /%f /a..b"
            .split(' ')
        {
            assert!(!is_internal_path(path), "{path}");
        }
    }
}
