//! Reads and writes the XML of the S3 API, whose inner elements have no attributes and never contain themselves.

use quick_xml::escape::{escape, unescape};

/// The `Content-Type` of requests and responses.
pub const MEDIA_TYPE: &str = "application/xml";

/// The raw content of each element with this name.
pub fn all<'a>(document: &'a str, name: &str) -> Vec<&'a str> {
    let start = format!("<{name}>");
    let end = format!("</{name}>");

    document
        .split(start.as_str())
        .skip(1)
        .filter_map(|rest| Some(rest.split_once(end.as_str())?.0))
        .collect()
}

/// The text of the first element with this name.
pub fn text(document: &str, name: &str) -> Option<String> {
    let content = all(document, name)
        .into_iter()
        .next()
        .filter(|content| !content.contains('<'))?;
    Some(unescape(content).ok()?.into_owned())
}

/// An element with escaped text.
pub fn element(name: &str, text: &str) -> String {
    format!("<{name}>{}</{name}>", escape(text))
}
