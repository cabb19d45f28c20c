//! Reads the attributes of spans, data points and resources.

use opentelemetry_proto::tonic::common::v1::KeyValue;
use opentelemetry_proto::tonic::common::v1::any_value::Value;

/// The most attributes of one span or data point.
pub(super) const ATTRIBUTES_MAX: usize = 32;
/// The longest name of a span, a metric or an attribute, and the longest value of a metric label.
pub(super) const NAME_BYTES_MAX: usize = 256;

/// The value of a scalar attribute as text; `None` for an array, a map or bytes.
pub(super) fn text(attribute: &KeyValue) -> Option<String> {
    match attribute.value.as_ref()?.value.as_ref()? {
        Value::StringValue(text) => Some(text.clone()),
        Value::BoolValue(flag) => Some(flag.to_string()),
        Value::IntValue(number) => Some(number.to_string()),
        Value::DoubleValue(number) => Some(number.to_string()),
        _ => None,
    }
}

/// The value of the attribute `key` as text.
pub(super) fn find(attributes: &[KeyValue], key: &str) -> Option<String> {
    text(attributes.iter().find(|attribute| attribute.key == key)?)
}
