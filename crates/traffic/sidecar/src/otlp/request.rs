//! Splits an OTLP export request into its spans or metrics, which are then decoded one at a time.
//!
//! An empty span takes 2 bytes in a request, but over 200 bytes when decoded. Decoding a whole request of 4 MiB at once
//! could therefore exhaust the sidecar's memory.

use prost::Message;
use prost::encoding::{DecodeContext, WireType, decode_key, decode_varint, skip_field};

/// The largest encoded span, metric, resource or scope that is decoded.
pub(super) const ITEM_BYTES_MAX: usize = 256 << 10;

/// In a request, the number of the field with the resources. Traces and metrics use the same field numbers.
const RESOURCES: u32 = 1;
/// In a resource or a scope, the number of the field with its description.
const DESCRIPTION: u32 = 1;
/// The number of the field with a resource's scopes, and with a scope's spans or metrics.
const CHILDREN: u32 = 2;

/// The request is not a Protocol Buffers message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Malformed;

/// Why a span or a data point was not stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum DropReason {
    Invalid,
    TooLarge,
    RateLimit,
    SeriesLimit,
    ReservedName,
    Unsupported,
}

impl DropReason {
    /// The value of the metric label `reason`.
    pub(super) fn as_str(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::TooLarge => "too_large",
            Self::RateLimit => "rate_limit",
            Self::SeriesLimit => "series_limit",
            Self::ReservedName => "reserved_name",
            Self::Unsupported => "unsupported",
        }
    }
}

/// An encoded resource with its scopes, or an encoded scope with its spans or metrics.
#[derive(Clone, Copy)]
pub(super) struct Group<'a>(pub(super) &'a [u8]);

impl<'a> Group<'a> {
    /// The group's `Resource` or `InstrumentationScope`; empty if that message is missing or invalid.
    pub(super) fn description<M: Message + Default>(self) -> M {
        let encoded = fields(self.0, DESCRIPTION).flatten().next();
        decode(encoded.unwrap_or_default()).unwrap_or_default()
    }

    pub(super) fn children(self) -> impl Iterator<Item = Result<&'a [u8], Malformed>> {
        fields(self.0, CHILDREN)
    }
}

pub(super) fn resources(request: &[u8]) -> impl Iterator<Item = Result<Group<'_>, Malformed>> {
    fields(request, RESOURCES).map(|resource| resource.map(Group))
}

pub(super) fn decode<M: Message + Default>(item: &[u8]) -> Result<M, DropReason> {
    if item.len() > ITEM_BYTES_MAX {
        return Err(DropReason::TooLarge);
    }
    M::decode(item).map_err(|_| DropReason::Invalid)
}

/// The encoded values of the field `number` in `message`. Ends after the first error.
fn fields(mut message: &[u8], number: u32) -> impl Iterator<Item = Result<&[u8], Malformed>> {
    std::iter::from_fn(move || {
        let next = next_field(&mut message, number);
        if next.is_err() {
            message = &[];
        }
        next.transpose()
    })
}

fn next_field<'a>(message: &mut &'a [u8], number: u32) -> Result<Option<&'a [u8]>, Malformed> {
    while !message.is_empty() {
        let (tag, wire_type) = decode_key(message).map_err(|_| Malformed)?;
        if tag == number && wire_type == WireType::LengthDelimited {
            let length = decode_varint(message).map_err(|_| Malformed)?;
            let length = usize::try_from(length).map_err(|_| Malformed)?;
            return message.split_off(..length).map(Some).ok_or(Malformed);
        }

        skip_field(wire_type, tag, message, DecodeContext::default()).map_err(|_| Malformed)?;
    }

    Ok(None)
}
