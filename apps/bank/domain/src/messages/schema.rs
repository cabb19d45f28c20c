//! Declarative message schemas and their validator, used for both parsing and serialization.
//!
//! Elements that are purely informational are [`Content::Ignored`]. Elements that request something that the bank
//! cannot do are [`Content::Unsupported`].

use std::collections::BTreeMap;

use crate::messages::error::{
    MessageError, MessageErrorCode, MessageErrors, Scope, quote, truncate,
};
pub use crate::messages::value::Value;
use crate::messages::value::amount;
use crate::messages::xml::Element;

/// What an XML element of a payment message may contain, such as child elements or a value.
#[derive(Debug, Clone, Copy)]
pub enum Content {
    /// The element contains the declared child elements, in this order.
    Sequence(&'static [ElementDecl]),
    /// The element contains exactly one child, which must be one of the declared elements.
    Choice(&'static [ElementDecl]),
    /// The element contains a single value of this type, such as a date, and no child elements.
    Value(Value),
    /// An amount with its currency in the attribute `Ccy`.
    Amount {
        /// Whether zero is allowed: true for balances, false for payments.
        zero: bool,
    },
    /// The element may contain anything. The bank accepts it without validating or reading its content.
    Ignored,
    /// The element is valid in ISO 20022, but the bank rejects it with the error `element.unsupported`.
    Unsupported,
}

/// The schema's rule for one child element of an XML message: its name, how often it may occur, and what it may
/// contain.
#[derive(Debug, Clone, Copy)]
pub struct ElementDecl {
    /// The XML element's name, without a namespace prefix.
    pub name: &'static str,
    /// The least number of times that the element must occur in its parent; 0 if it is optional.
    pub min_occurs: usize,
    /// The greatest number of times that the element may occur in its parent; `usize::MAX` if there is no limit.
    pub max_occurs: usize,
    /// What the element may contain, such as child elements or a value.
    pub content: Content,
}

/// Declares an element that must occur exactly once.
pub const fn one(name: &'static str, content: Content) -> ElementDecl {
    ElementDecl {
        name,
        min_occurs: 1,
        max_occurs: 1,
        content,
    }
}

/// Declares an element that may occur at most once.
pub const fn optional(name: &'static str, content: Content) -> ElementDecl {
    ElementDecl {
        name,
        min_occurs: 0,
        max_occurs: 1,
        content,
    }
}

/// Declares an element that must occur at least once.
pub const fn one_or_more(name: &'static str, content: Content) -> ElementDecl {
    ElementDecl {
        name,
        min_occurs: 1,
        max_occurs: usize::MAX,
        content,
    }
}

/// Declares an element that may occur any number of times.
pub const fn zero_or_more(name: &'static str, content: Content) -> ElementDecl {
    ElementDecl {
        name,
        min_occurs: 0,
        max_occurs: usize::MAX,
        content,
    }
}

/// Declares an element that may occur up to `max_occurs` times.
pub const fn up_to(max_occurs: usize, name: &'static str, content: Content) -> ElementDecl {
    ElementDecl {
        name,
        min_occurs: 0,
        max_occurs,
        content,
    }
}

/// Declares an element that is accepted with any content, because it does not affect how a payment is executed.
pub const fn ignored(name: &'static str) -> ElementDecl {
    zero_or_more(name, Content::Ignored)
}

/// Declares an element that is valid in ISO 20022, but that the bank rejects as unsupported.
pub const fn unsupported(name: &'static str) -> ElementDecl {
    ElementDecl {
        name,
        min_occurs: 0,
        max_occurs: usize::MAX,
        content: Content::Unsupported,
    }
}

/// Declares that an XML element contains non-blank text of at most `max` characters.
pub const fn text(max: usize) -> Content {
    Content::Value(Value::Text(max))
}

/// Declares that an XML element contains a single value of this type, such as a date, and no child elements.
pub const fn value(value: Value) -> Content {
    Content::Value(value)
}

/// The XML element of a batch of transfers. An error inside it rejects only that batch, and an error inside the element
/// `TRANSFER` only that transfer.
const BATCH: &str = "PmtInf";
const TRANSFER: &str = "CdtTrfTxInf";

/// The validation errors of a payment message, grouped by what they reject: the whole message, one batch or one
/// transfer. Every invalid transfer has an entry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Validation {
    by_scope: BTreeMap<Scope, MessageErrors>,
}

impl Validation {
    /// Records a validation error under the part of the message that it rejects: the whole message, one batch or one
    /// transfer.
    pub fn push(&mut self, violation: MessageError) {
        self.by_scope
            .entry(violation.scope)
            .or_default()
            .push(violation);
    }

    /// Removes and returns the errors that reject `scope`, such as one transfer; `None` if there are none. The errors
    /// of a batch do not include the errors of its transfers.
    pub fn take(&mut self, scope: Scope) -> Option<MessageErrors> {
        self.by_scope.remove(&scope)
    }

    /// Returns all errors, whatever part of the message they concern, or `Ok` if there are none. Used for messages that
    /// are accepted or rejected as a whole.
    pub fn into_result(self) -> Result<(), MessageErrors> {
        let mut all = MessageErrors::default();
        self.by_scope
            .into_values()
            .for_each(|errors| all.append(errors));
        all.into_result()
    }
}

/// Validates a tree against a schema and collects all errors.
pub fn check(root: &Element, schema: &ElementDecl) -> Validation {
    let mut validator = Validator {
        path: Vec::new(),
        batch: None,
        transfer: None,
        validation: Validation::default(),
    };

    if *root.name == *schema.name {
        validator.element(root, schema, None);
    } else {
        validator.report(
            MessageErrorCode::MessageUnexpected,
            format!("the root element is {}", quote(&root.name)),
        );
    }

    validator.validation
}

struct Validator<'a> {
    /// The names of the XML elements that lead to the element being validated, for error messages. A repeatable element
    /// also has its index, counted from 1.
    path: Vec<(&'a str, Option<usize>)>,
    batch: Option<usize>,
    transfer: Option<usize>,
    validation: Validation,
}

impl<'a> Validator<'a> {
    fn report(&mut self, code: MessageErrorCode, detail: String) {
        let path = self
            .path
            .iter()
            .fold(String::new(), |path, (name, number)| match number {
                Some(number) => format!("{path}/{name}[{number}]"),
                None => format!("{path}/{name}"),
            });
        let path = if path.is_empty() { "/".into() } else { path };
        let scope = match (self.batch, self.transfer) {
            (batch, Some(transfer)) => Scope::Transfer(batch.unwrap_or(0), transfer),
            (Some(batch), None) => Scope::Batch(batch),
            (None, None) => Scope::Message,
        };

        self.validation.push(MessageError {
            path,
            code,
            detail,
            scope,
        });
    }

    fn report_at(&mut self, name: &'a str, code: MessageErrorCode, detail: String) {
        self.path.push((truncate(name), None));
        self.report(code, detail);
        self.path.pop();
    }

    fn element(&mut self, element: &'a Element, part: &ElementDecl, number: Option<usize>) {
        self.path.push((&*element.name, number));
        let index = number.map_or(0, |number| number - 1);
        match part.name {
            BATCH => self.batch = Some(index),
            TRANSFER => self.transfer = Some(index),
            _ => {}
        }

        self.content(element, part.content);
        match part.name {
            BATCH => self.batch = None,
            TRANSFER => self.transfer = None,
            _ => {}
        }

        self.path.pop();
    }

    fn content(&mut self, element: &'a Element, content: Content) {
        if let Some(name) = element.unknown_attributes.first() {
            self.report(
                MessageErrorCode::AttributeUnknown,
                format!("attribute {}", quote(name)),
            );
        }

        if element.currency.is_some()
            && !matches!(
                content,
                Content::Amount { .. } | Content::Ignored | Content::Unsupported
            )
        {
            self.report(
                MessageErrorCode::AttributeUnknown,
                "attribute \"Ccy\"".into(),
            );
        }

        match content {
            Content::Sequence(parts) => {
                self.no_text(element);
                self.sequence(element, parts);
            }
            Content::Choice(parts) => {
                self.no_text(element);
                self.choice(element, parts);
            }
            Content::Value(value) => {
                self.no_children(element);
                if let Err((code, detail)) = value.check(&element.text) {
                    self.report(code, detail);
                }
            }
            Content::Amount { zero } => {
                self.no_children(element);
                self.amount(element, zero);
            }
            Content::Ignored => {}
            Content::Unsupported => {
                self.report(
                    MessageErrorCode::ElementUnsupported,
                    "unsupported element".into(),
                );
            }
        }
    }

    fn no_text(&mut self, element: &Element) {
        if element
            .text
            .chars()
            .any(|character| !character.is_whitespace())
        {
            self.report(
                MessageErrorCode::ElementContent,
                format!("text {}", quote(element.text.trim())),
            );
        }
    }

    fn no_children(&mut self, element: &Element) {
        if let Some(child) = element.children.first() {
            self.report(
                MessageErrorCode::ElementContent,
                format!("expected a value, found element {}", quote(&child.name)),
            );
        }
    }

    fn amount(&mut self, element: &Element, zero: bool) {
        let Some(currency) = &element.currency else {
            return self.report(
                MessageErrorCode::AttributeMissing,
                "attribute \"Ccy\"".into(),
            );
        };
        match amount(&element.text, currency) {
            Err((code, detail)) => self.report(code, detail),
            Ok(money) if money.minor == 0 && !zero => {
                self.report(MessageErrorCode::AmountZero, "the amount is zero".into());
            }
            Ok(_) => {}
        }
    }

    fn sequence(&mut self, element: &'a Element, parts: &'static [ElementDecl]) {
        let mut counts = vec![0_usize; parts.len()];
        let mut reached = 0;
        for child in &element.children {
            let Some(at) = parts.iter().position(|part| *part.name == *child.name) else {
                self.report_at(
                    &child.name,
                    MessageErrorCode::ElementUnknown,
                    "unknown element".into(),
                );
                continue;
            };

            let part = &parts[at];
            counts[at] += 1;
            if counts[at] > part.max_occurs {
                let detail = format!(
                    "occurs {} times; the maximum is {}",
                    counts[at], part.max_occurs
                );
                self.report_at(&child.name, MessageErrorCode::ElementRepeated, detail);
                continue;
            }

            if at < reached {
                let detail = format!("must precede {}", parts[reached].name);
                self.report_at(&child.name, MessageErrorCode::ElementMisplaced, detail);
            }

            reached = reached.max(at);
            let several = part.max_occurs > 1 && !matches!(part.content, Content::Unsupported);
            self.element(child, part, several.then_some(counts[at]));
        }

        for (part, count) in parts.iter().zip(counts) {
            if count < part.min_occurs {
                self.report_at(
                    part.name,
                    MessageErrorCode::ElementMissing,
                    "required element is missing".into(),
                );
            }
        }
    }

    fn choice(&mut self, element: &'a Element, parts: &'static [ElementDecl]) {
        let names = || {
            parts
                .iter()
                .map(|part| part.name)
                .collect::<Vec<_>>()
                .join(", ")
        };

        let [child] = element.children.as_slice() else {
            let code = if element.children.is_empty() {
                MessageErrorCode::ElementMissing
            } else {
                MessageErrorCode::ElementRepeated
            };
            return self.report(code, format!("expected exactly one of {}", names()));
        };

        if let Some(part) = parts.iter().find(|part| *part.name == *child.name) {
            self.element(child, part, None);
        } else {
            self.report_at(
                &child.name,
                MessageErrorCode::ElementUnknown,
                format!("expected one of {}", names()),
            );
        }
    }
}
