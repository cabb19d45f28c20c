//! ISO 20022 remittance information: what a payment is for.

use serde::{Deserialize, Serialize};

use crate::messages::schema::{Content, Value, ignored, text, zero_or_more};
use crate::messages::xml::Element;

const LINE_CHARS_MAX: usize = 140;
const REFERENCE_CHARS_MAX: usize = 35;

/// The schema of remittance information (ISO 20022 type `RemittanceInformation16`). Structured information is read, but
/// not validated.
pub(crate) const REMITTANCE: Content =
    Content::Sequence(&[zero_or_more("Ustrd", text(LINE_CHARS_MAX)), ignored("Strd")]);

/// The information that tells the creditor what a payment is for, such as an invoice number (`RmtInf`).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remittance {
    /// Text lines of at most 140 characters. The unstructured lines come first, followed by the values of structured
    /// information other than references.
    pub lines: Vec<String>,
    /// The creditor's references (`CdtrRefInf/Ref`), of at most 35 characters.
    pub references: Vec<String>,
}

impl Remittance {
    /// Creates remittance information with `text` as its only line, or without lines if `text` is blank.
    pub fn line(text: &str) -> Self {
        let lines = Some(text.to_owned())
            .filter(|text| !text.trim().is_empty())
            .into_iter()
            .collect();
        Self {
            lines,
            references: Vec::new(),
        }
    }

    /// Returns whether the payment's remittance information has neither text lines nor references.
    pub fn is_empty(&self) -> bool {
        self.lines.is_empty() && self.references.is_empty()
    }

    pub(crate) fn read(parent: &Element) -> Self {
        let Some(element) = parent.child("RmtInf") else {
            return Self::default();
        };

        let mut lines: Vec<String> = element
            .children_named("Ustrd")
            .map(|line| line.text.clone())
            .collect();
        let mut references = Vec::new();
        for structured in element.children_named("Strd") {
            let reference = structured.text_at(&["CdtrRefInf", "Ref"]);
            let reference =
                reference.filter(|text| Value::Text(REFERENCE_CHARS_MAX).check(text).is_ok());
            references.extend(reference.map(str::to_owned));

            let mut values = Vec::new();
            for child in structured
                .children
                .iter()
                .filter(|child| reference.is_none() || &*child.name != "CdtrRefInf")
            {
                collect_values(child, &mut values);
            }

            let text: Vec<char> = values.join(" ").chars().collect();
            lines.extend(
                text.chunks(LINE_CHARS_MAX)
                    .map(String::from_iter)
                    .filter(|line| !line.trim().is_empty()),
            );
        }

        Self { lines, references }
    }

    pub(crate) fn write(&self) -> Option<Element> {
        let structured = |text| {
            Element::with(
                "Strd",
                vec![Element::with(
                    "CdtrRefInf",
                    vec![Element::leaf("Ref", text)],
                )],
            )
        };

        let lines = self.lines.iter().map(|line| Element::leaf("Ustrd", line));
        let children = lines
            .chain(self.references.iter().map(structured))
            .collect();
        (!self.is_empty()).then(|| Element::with("RmtInf", children))
    }
}

fn collect_values<'a>(element: &'a Element, values: &mut Vec<&'a str>) {
    values.extend(Some(element.text.trim()).filter(|text| !text.is_empty()));
    values.extend(element.currency.as_deref());
    element
        .children
        .iter()
        .for_each(|child| collect_values(child, values));
}
