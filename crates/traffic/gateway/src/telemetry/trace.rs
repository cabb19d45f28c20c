//! W3C Trace Context propagation without allocation.
//!
//! Every request gets a trace ID for log correlation. Spans are recorded only for sampled requests: those
//! flagged by the client, plus new traces up to `SAMPLE_RATE`.

use http::HeaderMap;

pub(crate) const TRACEPARENT: &str = "traceparent";
/// The length of a `traceparent` value: `00-`, 32 hexadecimal digits, `-`, 16 digits, `-` and 2 digits.
const LEN: usize = 55;
/// The byte range of the span ID within the text of a W3C `traceparent` header.
const SPAN: std::ops::Range<usize> = 36..52;

/// A request's W3C trace context: the `traceparent` header that the gateway sends upstream, with the trace ID, the span
/// ID and the sampled flag.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TraceContext {
    text: [u8; LEN],
    /// The caller's span ID, which is the parent of the gateway's span. Set only if the caller sent a sampled trace.
    parent: Option<[u8; SPAN.end - SPAN.start]>,
    /// Whether the trace continues a valid `traceparent` header from the caller, instead of being started by the
    /// gateway.
    pub(crate) is_remote: bool,
}

impl TraceContext {
    /// Creates a request's trace context from its `traceparent` header, `incoming`. Continues that trace if the header
    /// is valid. Otherwise starts a new trace, which is sampled if `sample` returns true.
    pub(crate) fn from_header(
        incoming: Option<&[u8]>,
        mut random: impl FnMut() -> u64,
        sample: impl FnOnce() -> bool,
    ) -> Self {
        let incoming = incoming
            .filter(|incoming| is_traceparent(incoming))
            .and_then(|incoming| incoming.try_into().ok());
        let Some(text) = incoming else {
            return Self::new([random(), random(), random()], sample());
        };

        let mut trace = Self {
            text,
            parent: None,
            is_remote: true,
        };
        if trace.is_sampled() {
            // Upstream spans become children of the gateway's span.
            trace.parent = trace.text[SPAN].try_into().ok();
            hex(random() | 1, &mut trace.text[SPAN]);
        }

        trace
    }

    /// Starts a new trace, whose trace ID and span ID are made from `random`. `is_sampled` says whether its spans are
    /// recorded.
    fn new(random: [u64; 3], is_sampled: bool) -> Self {
        let mut text = *b"00-00000000000000000000000000000000-0000000000000000-00";
        // An all-zero id is invalid; setting one bit of each excludes it.
        hex(random[0] | 1, &mut text[3..19]);
        hex(random[1], &mut text[19..35]);
        hex(random[2] | 1, &mut text[SPAN]);
        text[LEN - 1] = if is_sampled { b'1' } else { b'0' };
        Self {
            text,
            parent: None,
            is_remote: false,
        }
    }

    /// The value of the W3C `traceparent` header that the gateway sends with the request to the upstream.
    pub(crate) fn header(&self) -> &[u8] {
        &self.text
    }

    /// The request's trace ID as 32 hexadecimal digits, by which its log lines can be found.
    pub(crate) fn id(&self) -> &str {
        text(&self.text[3..35])
    }

    /// The gateway's span ID and, if the caller started the trace, the ID of its parent span, both in hexadecimal.
    /// Returns `None` if the request is not sampled.
    pub(crate) fn span(&self) -> Option<(&str, Option<&str>)> {
        self.is_sampled().then(|| {
            (
                text(&self.text[SPAN]),
                self.parent.as_ref().map(|parent| text(parent)),
            )
        })
    }

    fn is_sampled(&self) -> bool {
        // The lowest bit of the last hexadecimal digit.
        let digit = char::from(self.text[LEN - 1]).to_digit(16);
        digit.is_some_and(|flags| flags & 1 == 1)
    }
}

/// Returns the `traceparent` header if it occurs exactly once.
pub(crate) fn traceparent(headers: &HeaderMap) -> Option<&[u8]> {
    let mut values = headers.get_all(TRACEPARENT).into_iter();
    match (values.next(), values.next()) {
        (Some(only), None) => Some(only.as_bytes()),
        _ => None,
    }
}

fn text(digits: &[u8]) -> &str {
    std::str::from_utf8(digits).unwrap_or_default()
}

fn hex(mut value: u64, out: &mut [u8]) {
    for digit in out.iter_mut().rev() {
        *digit = b"0123456789abcdef"[(value & 15) as usize];
        value >>= 4;
    }
}

fn is_traceparent(value: &[u8]) -> bool {
    let lower_hex = |part: &[u8]| {
        part.iter()
            .all(|byte| byte.is_ascii_digit() || (b'a'..=b'f').contains(byte))
    };
    let nonzero = |part: &[u8]| part.iter().any(|byte| *byte != b'0');
    value.len() == LEN
        && value.starts_with(b"00-")
        && value[35] == b'-'
        && value[52] == b'-'
        && [&value[3..35], &value[SPAN], &value[53..]]
            .into_iter()
            .all(lower_hex)
        && nonzero(&value[3..35])
        && nonzero(&value[SPAN])
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const SENT: &str = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";

    fn parse(incoming: &str) -> TraceContext {
        TraceContext::from_header(Some(incoming.as_bytes()), || 4, || false)
    }

    #[test]
    fn sampled_trace_gets_child_span() {
        let trace = parse(SENT);
        assert_eq!(
            trace.header(),
            SENT.replace("b7ad6b7169203331", "0000000000000005")
                .as_bytes()
        );
        assert_eq!(
            trace.span(),
            Some(("0000000000000005", Some("b7ad6b7169203331")))
        );
        assert_eq!(trace.id(), "0af7651916cd43dd8448eb211c80319c");
    }

    #[test]
    fn unsampled_trace_is_unchanged() {
        let incoming = SENT.replace("-01", "-00");
        assert_eq!(
            (parse(&incoming).header(), parse(&incoming).span()),
            (incoming.as_bytes(), None)
        );
        assert!(parse(&incoming).is_remote);
    }

    #[test]
    fn replaces_invalid_header() {
        let zero = SENT.replace("0af7651916cd43dd8448eb211c80319c", &"0".repeat(32));
        for bad in ["", "00-0-0-01", &SENT.to_uppercase(), &zero] {
            let trace = parse(bad);
            assert!(!trace.is_remote && is_traceparent(trace.header()), "{bad}");
        }
    }

    #[test]
    fn new_trace_has_no_parent() {
        let new = |sample| TraceContext::from_header(None, || 4, || sample);
        assert!(matches!(new(true).span(), Some((_, None))));
        assert_eq!(new(false).span(), None);
    }

    proptest! {
        #[test]
        fn generated_headers_are_valid(random: [u64; 3], is_sampled: bool) {
            prop_assert!(is_traceparent(TraceContext::new(random, is_sampled).header()));
        }
    }
}
