//! Hardened XML parser and writer, with limits on size, elements and depth.
//!
//! The parser reads the single `Document` element of a file, and skips any envelope and business header around that
//! element. DTDs and custom entities are rejected, which prevents XXE and entity expansion ("billion laughs").

use std::fmt::Write as _;

use dujiang_types::text;
use encoding_rs::Encoding;
use quick_xml::XmlVersion;
use quick_xml::errors::IllFormedError;
use quick_xml::escape::escape;
use quick_xml::events::{BytesDecl, BytesRef, BytesStart, Event};
use quick_xml::name::{Namespace, ResolveResult};
use quick_xml::reader::NsReader;

use crate::messages::error::{MessageError, MessageErrorCode, MessageErrors, Scope, quote};

/// The maximum size of an XML payment message, in bytes (32 MiB). A message with 10,000 transfers is about half as
/// large.
pub const BYTES_MAX: usize = 32 << 20;
/// Maximum elements: 10,000 transfers of 60 each, at about 120 bytes of memory per element.
pub const ELEMENTS_MAX: usize = 600_000;
/// Maximum nesting depth, which bounds recursion. The schemas need 14.
pub const DEPTH_MAX: usize = 24;

/// Maximum attributes per element, because duplicate detection is quadratic.
const ATTRIBUTES_MAX: usize = 32;
/// Maximum length of a parser error, which may quote unbounded input.
const DETAIL_CHARS_MAX: usize = 200;

/// The remedy for a bare `&`, as in the name of a company.
const ESCAPE_AMPERSAND: &str = "write the character & as &amp;";

/// An XML element, with namespace prefixes resolved.
#[derive(Clone, PartialEq, Eq)]
pub struct Element {
    /// The element's name, without a namespace prefix.
    pub name: Box<str>,
    /// The `Ccy` attribute, the only one the schemas define.
    pub currency: Option<Box<str>>,
    /// Names of unknown attributes.
    pub unknown_attributes: Vec<Box<str>>,
    /// The element's text, in which entity and character references such as `&amp;` are replaced by their characters.
    pub text: String,
    /// Child elements in order.
    pub children: Vec<Element>,
}

impl Element {
    /// Creates an XML element with this name and no text, attributes or children.
    pub fn new(name: &str) -> Self {
        Self {
            name: name.into(),
            currency: None,
            unknown_attributes: Vec::new(),
            text: String::new(),
            children: Vec::new(),
        }
    }

    /// Creates an XML element that contains only `text`.
    pub fn leaf(name: &str, text: impl Into<String>) -> Self {
        Self {
            text: text.into(),
            ..Self::new(name)
        }
    }

    /// Creates an XML element that contains `children` and no text.
    pub fn with(name: &str, children: Vec<Self>) -> Self {
        Self {
            children,
            ..Self::new(name)
        }
    }

    /// The first child of that name.
    pub fn child(&self, name: &str) -> Option<&Self> {
        self.children.iter().find(|child| *child.name == *name)
    }

    /// The children of that name, in order.
    pub fn children_named<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a Self> {
        self.children
            .iter()
            .filter(move |child| *child.name == *name)
    }

    /// Counts descendants with the given name.
    pub(crate) fn count(&self, name: &str) -> usize {
        let within: usize = self.children.iter().map(|child| child.count(name)).sum();
        within + self.children_named(name).count()
    }

    /// Counts this element and its descendants.
    pub(crate) fn size(&self) -> usize {
        1 + self.children.iter().map(Self::size).sum::<usize>()
    }

    /// Returns the text of the descendant that `path` names, taking the first matching child at each level. For
    /// example, `["PmtId", "InstrId"]` gives a transfer's instruction ID.
    pub fn text_at(&self, path: &[&str]) -> Option<&str> {
        let end = path
            .iter()
            .try_fold(self, |element, name| element.child(name))?;
        Some(&end.text)
    }
}

/// Prints element names only, to keep personal data out of logs.
impl std::fmt::Debug for Element {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "<{}>", self.name)?;
        if self.children.is_empty() {
            Ok(())
        } else {
            f.debug_list().entries(&self.children).finish()
        }
    }
}

/// A parsed XML document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// Namespace of all elements, which identifies the message type.
    pub namespace: String,
    /// The root element.
    pub root: Element,
}

/// Parses XML bytes into the element tree of the message's `Document`. Fails on malformed XML, DTDs and exceeded size
/// limits.
pub fn parse(bytes: &[u8]) -> Result<Document, MessageErrors> {
    if bytes.len() > BYTES_MAX {
        let detail = format!("{} bytes exceed the limit of {BYTES_MAX}", bytes.len());
        return Err(xml_error(MessageErrorCode::XmlTooLarge, detail));
    }

    let text = text::decode(bytes)
        .map_err(|error| xml_error(MessageErrorCode::XmlEncoding, error.to_string()))?;
    if let Some((offset, character)) = text
        .char_indices()
        .find(|(_, character)| !is_allowed(*character))
    {
        let error = malformed(format!("XML does not allow the character {character:?}"));
        return Err(locate(&error, &text, offset));
    }

    // A declaration at the first byte means that there is no byte order mark.
    let is_guessed = bytes.starts_with(b"<?xml") && !text.is_ascii();
    let mut parser = Parser {
        guessed_encoding: is_guessed.then(|| {
            if text.as_bytes() == bytes {
                "UTF-8"
            } else {
                "GB18030"
            }
        }),
        ..Parser::default()
    };
    parser
        .read(&text)
        .map_err(|error| locate(&error, &text, parser.offset))?;
    parser.finish()
}

/// Puts the line and the column of the byte `offset` in `text` before the detail of a syntax error, which has no path.
fn locate(errors: &MessageErrors, text: &str, offset: usize) -> MessageErrors {
    let before = text.get(..offset).unwrap_or(text);
    let line = before.matches('\n').count() + 1;
    let column = before
        .chars()
        .rev()
        .take_while(|character| *character != '\n')
        .count()
        + 1;

    let mut located = MessageErrors::default();
    for error in errors.listed() {
        located.push(MessageError {
            detail: format!("line {line}, column {column}: {}", error.detail),
            ..error.clone()
        });
    }
    located
}

/// True if XML 1.0 allows the character (production `Char`).
pub(crate) fn is_allowed(character: char) -> bool {
    matches!(character, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)
}

fn xml_error(code: MessageErrorCode, detail: String) -> MessageErrors {
    MessageError {
        path: "/".into(),
        code,
        detail,
        scope: Scope::Message,
    }
    .into()
}

/// The parser's errors name their cause only in their source.
fn unparsable(error: impl Into<quick_xml::Error>) -> MessageErrors {
    malformed(dujiang_types::error::chain(&error.into()))
}

fn malformed(error: impl std::fmt::Display) -> MessageErrors {
    xml_error(
        MessageErrorCode::XmlMalformed,
        error.to_string().chars().take(DETAIL_CHARS_MAX).collect(),
    )
}

/// The state of the XML parser while it builds a message's element tree and enforces the limits on elements and depth.
#[derive(Default)]
struct Parser {
    namespace: Option<String>,
    open: Vec<Element>,
    root: Option<Element>,
    elements: usize,
    /// The number of currently open XML elements outside the `Document` element, such as a transport envelope. The
    /// parser skips them.
    envelopes: usize,
    /// The number of open elements within supplementary data, which can have any content.
    skipped: usize,
    /// The byte at which the current piece of markup or text begins.
    offset: usize,
    /// The encoding in which the file was read; `None` if the file is in ASCII or has a byte order mark.
    guessed_encoding: Option<&'static str>,
}

impl Parser {
    fn read(&mut self, text: &str) -> Result<(), MessageErrors> {
        let mut reader = NsReader::from_str(text);
        reader.config_mut().check_comments = true;

        let mut first = true;
        loop {
            self.offset = usize::try_from(reader.buffer_position()).unwrap_or(text.len());
            let (resolved, event) = reader.read_resolved_event().map_err(|error| match error {
                quick_xml::Error::IllFormed(IllFormedError::UnclosedReference) => {
                    malformed(ESCAPE_AMPERSAND)
                }
                other => unparsable(other),
            })?;
            match event {
                Event::Start(start) => self.begin(&resolved, &start)?,
                Event::Empty(start) => {
                    self.begin(&resolved, &start)?;
                    self.close()?;
                }
                Event::End(_) => self.close()?,
                Event::Text(text) => self.text(&text.xml10_content())?,
                Event::CData(text) => self.text(&text.xml10_content())?,
                Event::GeneralRef(reference) => {
                    let character = resolve(&reference)?;
                    self.text(character.encode_utf8(&mut [0; 4]))?;
                }
                Event::Decl(declaration) if first => self.check_declaration(&declaration)?,
                Event::Decl(_) => {
                    return Err(malformed("an XML declaration that is not at the beginning"));
                }
                Event::Comment(_) | Event::PI(_) => {}
                Event::DocType(_) => {
                    return Err(xml_error(
                        MessageErrorCode::XmlForbidden,
                        "a document type".into(),
                    ));
                }
                Event::Eof => return Ok(()),
            }

            first = false;
        }
    }

    fn check_declaration(&self, declaration: &BytesDecl<'_>) -> Result<(), MessageErrors> {
        let version = declaration.version().map_err(unparsable)?;
        if version != "1.0" {
            return Err(malformed(format!("XML version {}", quote(&version))));
        }

        // Some bytes are valid in several encodings, as different characters. If the declaration contradicts what was
        // read, either can be wrong, and a wrong choice would book garbled text.
        if let Some(declared) = declaration.encoding().transpose().map_err(unparsable)?
            && let Some(read) = self.guessed_encoding
            && family(&declared) != Some(read)
        {
            let detail = format!(
                "the file declares {}, but reads as {read}",
                quote(&declared)
            );
            return Err(xml_error(MessageErrorCode::XmlEncoding, detail));
        }

        Ok(())
    }

    fn finish(self) -> Result<Document, MessageErrors> {
        match (self.root, self.namespace) {
            _ if self.elements == 0 || self.envelopes + self.open.len() > 0 => {
                Err(malformed("the document ends before its root element does"))
            }
            (Some(root), Some(namespace)) => Ok(Document { namespace, root }),
            _ => Err(xml_error(
                MessageErrorCode::MessageUnexpected,
                "there is no element Document".into(),
            )),
        }
    }

    fn begin(
        &mut self,
        resolved: &ResolveResult<'_>,
        start: &BytesStart<'_>,
    ) -> Result<(), MessageErrors> {
        self.elements += 1;
        if self.elements > ELEMENTS_MAX {
            return Err(xml_error(
                MessageErrorCode::XmlTooLarge,
                format!("more than {ELEMENTS_MAX} elements"),
            ));
        }

        if self.envelopes + self.open.len() + self.skipped >= DEPTH_MAX {
            return Err(xml_error(
                MessageErrorCode::XmlTooLarge,
                format!("elements nest deeper than {DEPTH_MAX}"),
            ));
        }

        let local = start.local_name();
        let name = local.into_inner();
        if self.open.is_empty() {
            if self.elements > 1 && self.envelopes == 0 || self.root.is_some() && name == "Document"
            {
                return Err(malformed("a second root element or document"));
            }
            if name != "Document" {
                self.envelopes += 1;
                return Ok(());
            }
        } else if self
            .open
            .last()
            .is_some_and(|parent| &*parent.name == "Envlp")
        {
            self.skipped += 1;
            return Ok(());
        }

        let ResolveResult::Bound(Namespace(namespace)) = resolved else {
            let detail = format!("element {} has no namespace", quote(name));
            return Err(xml_error(MessageErrorCode::MessageUnexpected, detail));
        };

        match &self.namespace {
            None => self.namespace = Some((*namespace).to_owned()),
            Some(first) if first == namespace => {}
            Some(_) => {
                let detail = format!("element {} is not in the document's namespace", quote(name));
                return Err(xml_error(MessageErrorCode::MessageUnexpected, detail));
            }
        }

        let mut element = Element::new(name);
        for (index, attribute) in start.attributes().enumerate() {
            if index >= ATTRIBUTES_MAX {
                let detail = format!("more than {ATTRIBUTES_MAX} attributes");
                return Err(xml_error(MessageErrorCode::XmlTooLarge, detail));
            }

            let attribute = attribute.map_err(unparsable)?;
            let key = attribute.key.into_inner();
            let value = attribute
                .normalized_value(XmlVersion::Implicit1_0)
                .map_err(unparsable)?;
            if let Some(character) = value
                .chars()
                .find(|character| !is_allowed(*character) || *character == '<')
            {
                return Err(malformed(format!(
                    "character {:#x} in an attribute",
                    u32::from(character)
                )));
            }

            let harmless = key == "xmlns"
                || key.starts_with("xmlns:")
                || key.starts_with("xsi:")
                || key.ends_with(":schemaLocation");
            if key == "Ccy" {
                element.currency = Some(value.as_ref().into());
            } else if !harmless {
                element.unknown_attributes.push(key.into());
            }
        }

        self.open.push(element);
        Ok(())
    }

    fn close(&mut self) -> Result<(), MessageErrors> {
        if self.skipped > 0 {
            self.skipped -= 1;
        } else if let Some(element) = self.open.pop() {
            match self.open.last_mut() {
                Some(parent) => parent.children.push(element),
                None => self.root = Some(element),
            }
        } else {
            self.envelopes = self
                .envelopes
                .checked_sub(1)
                .ok_or_else(|| malformed("unmatched end tag"))?;
        }
        Ok(())
    }

    fn text(&mut self, text: &str) -> Result<(), MessageErrors> {
        match self.open.last_mut() {
            Some(element) => element.text.push_str(text),
            None if self.envelopes > 0 || text.chars().all(char::is_whitespace) => {}
            None => return Err(malformed("text outside the root element")),
        }
        Ok(())
    }
}

/// Returns the supported encoding that the `label` of a readable XML declaration stands for.
fn family(label: &str) -> Option<&'static str> {
    // .NET declares UTF-16 for any text that it builds in memory, whatever encoding the file gets.
    match Encoding::for_label_no_replacement(label.as_bytes())?
        .output_encoding()
        .name()
    {
        "UTF-8" => Some("UTF-8"),
        "GBK" | "gb18030" => Some("GB18030"),
        _ => None,
    }
}

/// Resolves a predefined entity or a numeric character reference.
fn resolve(reference: &BytesRef<'_>) -> Result<char, MessageErrors> {
    if let Some(character) = reference.resolve_char_ref().map_err(unparsable)? {
        return if is_allowed(character) {
            Ok(character)
        } else {
            Err(malformed(format!(
                "a reference to character {:#x}",
                u32::from(character)
            )))
        };
    }
    match &**reference {
        "lt" => Ok('<'),
        "gt" => Ok('>'),
        "amp" => Ok('&'),
        "apos" => Ok('\''),
        "quot" => Ok('"'),
        other => Err(xml_error(
            MessageErrorCode::XmlForbidden,
            format!("the entity {} is unknown; {ESCAPE_AMPERSAND}", quote(other)),
        )),
    }
}

/// Writes a document, without any space between its elements.
pub fn write(document: &Document) -> Vec<u8> {
    let mut out = String::from("<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n");
    write_element(&document.root, Some(&document.namespace), &mut out);
    out.push('\n');
    out.into_bytes()
}

fn write_element(element: &Element, namespace: Option<&str>, out: &mut String) {
    let written = match (namespace, &element.currency) {
        (Some(namespace), _) => write!(out, "<{} xmlns=\"{}\">", element.name, escape(namespace)),
        (None, Some(currency)) => write!(out, "<{} Ccy=\"{}\">", element.name, escape(&**currency)),
        (None, None) => write!(out, "<{}>", element.name),
    };
    written.expect("writing to a String cannot fail");

    // Escape carriage returns, which parsers would normalize to line feeds.
    out.push_str(&escape(&*element.text).replace('\r', "&#13;"));
    for child in &element.children {
        write_element(child, None, out);
    }

    write!(out, "</{}>", element.name).expect("writing to a String cannot fail");
}
