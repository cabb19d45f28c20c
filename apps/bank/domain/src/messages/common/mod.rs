//! Shared ISO 20022 components and helpers to read, build and serialize messages.

mod account;
mod agent;
mod party;
mod remittance;

use jiff::civil::Date;

use crate::messages::TRANSFERS_MAX;
use crate::messages::date_time::{IsoDateTime, parse_date};
use crate::messages::error::{MessageError, MessageErrorCode, MessageErrors, Scope};
use crate::messages::normalize::{normalize, upgrade};
use crate::messages::schema::{
    Content, ElementDecl, Validation, Value, ignored, one, optional, text, value, zero_or_more,
};
use crate::messages::value::{amount, amount_text};
use crate::messages::xml::{BYTES_MAX, Document, ELEMENTS_MAX, Element};
use crate::money::Money;

pub use account::{Account, AccountId};
pub use agent::{Agent, Branch, ClearingMember};
pub use party::{Address, AddressLine, OtherId, Party, PartyId};
pub use remittance::Remittance;

pub(crate) use account::{ACCOUNT, ACCOUNT_ID};
pub(crate) use agent::AGENT;
pub(crate) use party::PARTY;
pub(crate) use remittance::REMITTANCE;

/// The schema of an identifier: text of at most 35 characters (`Max35Text`).
pub(crate) const ID: Content = text(35);
/// The schema of a date with a time (`ISODateTime`).
pub(crate) const DATE_TIME: Content = value(Value::DateTime);
/// The schema of a date (`ISODate`).
pub(crate) const DATE: Content = value(Value::Date);
/// The schema of a count, such as a number of transfers: 1 to 15 digits.
pub(crate) const COUNT: Content = value(Value::Count);
/// The schema of a control sum: a decimal number that states the total of a message's amounts, regardless of currency.
pub(crate) const SUM: Content = value(Value::Decimal);
/// The schema of a payment's amount, which has a currency and must not be zero.
pub(crate) const AMOUNT: Content = Content::Amount { zero: false };

/// The schema of a choice between a code of at most four characters from an ISO 20022 external code set, and text that
/// the parties have defined themselves.
pub(crate) const CODED: Content =
    Content::Choice(&[one("Cd", value(Value::External(4))), one("Prtry", ID)]);

/// The schema of a payment's priority, service level and purpose in a customer's message to the bank, `pain.001`
/// (ISO 20022 type `PaymentTypeInformation26`).
pub(crate) const PAYMENT_TYPE: Content = Content::Sequence(&[
    optional("InstrPrty", URGENCY),
    zero_or_more("SvcLvl", CODED),
    optional("LclInstrm", LOCAL_INSTRUMENT),
    optional("CtgyPurp", CODED),
]);

/// The schema of a payment's priority, service level and purpose in interbank messages (ISO 20022 type
/// `PaymentTypeInformation28`).
pub(crate) const INTERBANK_PAYMENT_TYPE: Content = Content::Sequence(&[
    optional("InstrPrty", URGENCY),
    ignored("ClrChanl"),
    zero_or_more("SvcLvl", CODED),
    optional("LclInstrm", LOCAL_INSTRUMENT),
    optional("CtgyPurp", CODED),
]);

const URGENCY: Content = value(Value::Code(&["HIGH", "NORM"]));
const LOCAL_INSTRUMENT: Content =
    Content::Choice(&[one("Cd", value(Value::External(35))), one("Prtry", ID)]);

/// The schema of the code for the party that bears the charges (ISO 20022 type `ChargeBearerType1Code`).
pub(crate) const BEARER: Content = value(Value::Code(&["DEBT", "CRED", "SHAR", "SLEV"]));

/// A value in a payment message that is either a standard ISO 20022 code or text that the parties have defined
/// themselves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CodeChoice {
    /// A code from an ISO 20022 external code set (`Cd`).
    Code(String),
    /// A value that the parties have defined themselves (`Prtry`).
    Proprietary(String),
}

impl CodeChoice {
    pub(crate) fn read(element: &Element) -> Result<Self, MessageError> {
        match element.child("Cd") {
            Some(code) => Ok(Self::Code(code.text.clone())),
            None => Ok(Self::Proprietary(required_text(element, "Prtry")?)),
        }
    }

    pub(crate) fn write(&self, name: &str) -> Element {
        let inner = match self {
            Self::Code(code) => Element::leaf("Cd", code),
            Self::Proprietary(text) => Element::leaf("Prtry", text),
        };
        Element::with(name, vec![inner])
    }
}

/// The party that pays the banks' charges for a payment (`ChrgBr`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ChargeBearer {
    /// The debtor, who makes the payment, pays the banks' charges (`DEBT`).
    Debtor,
    /// The creditor, who receives the payment, pays the banks' charges (`CRED`).
    Creditor,
    /// `SHAR`: the debtor and the creditor share the charges.
    Shared,
    /// `SLEV`: the agreed service level determines who pays the charges.
    ServiceLevel,
}

impl ChargeBearer {
    /// All ways of dividing a payment's charges between the debtor and the creditor.
    pub const ALL: [Self; 4] = [
        Self::Debtor,
        Self::Creditor,
        Self::Shared,
        Self::ServiceLevel,
    ];

    /// Returns the four-letter ISO 20022 code for this bearer of charges, such as `DEBT`.
    pub fn code(self) -> &'static str {
        match self {
            Self::Debtor => "DEBT",
            Self::Creditor => "CRED",
            Self::Shared => "SHAR",
            Self::ServiceLevel => "SLEV",
        }
    }

    pub(crate) fn read(parent: &Element) -> Option<Self> {
        let code = parent.text_at(&["ChrgBr"])?;
        Self::ALL.into_iter().find(|bearer| bearer.code() == code)
    }
}

/// Information on how a payment should be processed: its priority, service level and category (`PmtTpInf`).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PaymentType {
    /// The instruction priority: true for `HIGH`, false for `NORM`.
    pub urgent: Option<bool>,
    /// The agreed service levels under which the payment should be processed (`SvcLvl`).
    pub service_levels: Vec<CodeChoice>,
    /// The type of payment as defined by a national or local payment scheme (`LclInstrm`).
    pub local_instrument: Option<CodeChoice>,
    /// The general purpose of the payment, which banks may use to choose its processing, such as `SALA` for salaries.
    pub category_purpose: Option<CodeChoice>,
}

impl PaymentType {
    pub(crate) fn read(element: &Element) -> Result<Self, MessageError> {
        Ok(Self {
            urgent: element.text_at(&["InstrPrty"]).map(|code| code == "HIGH"),
            service_levels: element
                .children_named("SvcLvl")
                .map(CodeChoice::read)
                .collect::<Result<_, _>>()?,
            local_instrument: element
                .child("LclInstrm")
                .map(CodeChoice::read)
                .transpose()?,
            category_purpose: element
                .child("CtgyPurp")
                .map(CodeChoice::read)
                .transpose()?,
        })
    }

    pub(crate) fn write(&self) -> Element {
        ElementBuilder::new("PmtTpInf")
            .optional_text(
                "InstrPrty",
                self.urgent
                    .map(|urgent| if urgent { "HIGH" } else { "NORM" }),
            )
            .extend(
                self.service_levels
                    .iter()
                    .map(|level| level.write("SvcLvl")),
            )
            .optional(
                self.local_instrument
                    .as_ref()
                    .map(|code| code.write("LclInstrm")),
            )
            .optional(
                self.category_purpose
                    .as_ref()
                    .map(|code| code.write("CtgyPurp")),
            )
            .build()
    }
}

/// Builds the error for a missing element that the parser requires.
pub(crate) fn missing_element(parent: &Element, name: &str) -> MessageError {
    MessageError {
        path: format!("{}/{name}", parent.name),
        code: MessageErrorCode::ElementMissing,
        detail: "required element is missing".into(),
        scope: Scope::Message,
    }
}

pub(crate) fn required<'a>(parent: &'a Element, name: &str) -> Result<&'a Element, MessageError> {
    parent
        .child(name)
        .ok_or_else(|| missing_element(parent, name))
}

pub(crate) fn required_text(parent: &Element, name: &str) -> Result<String, MessageError> {
    Ok(required(parent, name)?.text.clone())
}

pub(crate) fn optional_text(parent: &Element, name: &str) -> Option<String> {
    parent.child(name).map(|element| element.text.clone())
}

pub(crate) fn required_date_time(
    parent: &Element,
    name: &str,
) -> Result<IsoDateTime, MessageError> {
    required(parent, name)?
        .text
        .parse()
        .map_err(|_| missing_element(parent, name))
}

pub(crate) fn optional_date(parent: &Element, name: &str) -> Option<Date> {
    parent
        .text_at(&[name])
        .and_then(|text| parse_date(text).ok())
}

pub(crate) fn optional_money(parent: &Element, name: &str) -> Option<Money> {
    let element = parent.child(name)?;
    amount(&element.text, element.currency.as_deref()?).ok()
}

pub(crate) fn required_money(parent: &Element, name: &str) -> Result<Money, MessageError> {
    optional_money(parent, name).ok_or_else(|| missing_element(parent, name))
}

/// Builder for an XML element.
pub(crate) struct ElementBuilder(Element);

impl ElementBuilder {
    pub(crate) fn new(name: &str) -> Self {
        Self(Element::new(name))
    }

    pub(crate) fn push(mut self, child: Element) -> Self {
        self.0.children.push(child);
        self
    }

    pub(crate) fn optional(self, child: Option<Element>) -> Self {
        self.extend(child)
    }

    pub(crate) fn extend(mut self, children: impl IntoIterator<Item = Element>) -> Self {
        self.0.children.extend(children);
        self
    }

    #[expect(
        clippy::needless_pass_by_value,
        reason = "callers have numbers and references alike"
    )]
    pub(crate) fn text(self, name: &str, text: impl ToString) -> Self {
        self.push(Element::leaf(name, text.to_string()))
    }

    pub(crate) fn optional_text(self, name: &str, text: Option<impl ToString>) -> Self {
        self.optional(text.map(|text| Element::leaf(name, text.to_string())))
    }

    pub(crate) fn money(self, name: &str, money: Money) -> Self {
        let mut element = Element::leaf(name, amount_text(money));
        element.currency = Some(money.currency.code().into());
        self.push(element)
    }

    pub(crate) fn optional_money(self, name: &str, money: Option<Money>) -> Self {
        match money {
            Some(money) => self.money(name, money),
            None => self,
        }
    }

    pub(crate) fn build(self) -> Element {
        self.0
    }

    /// Returns the built XML element, or `None` if it has no children, so that an empty optional element is left out of
    /// the message.
    pub(crate) fn build_non_empty(self) -> Option<Element> {
        (!self.0.children.is_empty()).then_some(self.0)
    }
}

/// Parses the XML of a message, checks the number of transactions, and normalizes the values.
///
/// The message must be in one of `namespaces`. The first is the current version. The others are of the 2009 release,
/// whose elements are renamed to the current names.
pub(crate) fn parse_document(
    bytes: &[u8],
    namespaces: &[&str],
    schema: &ElementDecl,
) -> Result<Document, MessageErrors> {
    let mut document = crate::messages::xml::parse(bytes)?;
    let namespace = namespaces[0];
    if namespaces.contains(&document.namespace.as_str()) {
        check_counts(&document.root)?;
        if document.namespace != namespace {
            upgrade(&mut document.root);
        }
        normalize(&mut document.root, schema.content);
        return Ok(document);
    }

    let detail = format!(
        "found message type {}, expected {}",
        crate::messages::error::quote(document.namespace.rsplit(':').next().unwrap_or_default()),
        namespace.rsplit(':').next().unwrap_or_default()
    );
    Err(MessageError {
        path: "/Document".into(),
        code: MessageErrorCode::MessageUnexpected,
        detail,
        scope: Scope::Message,
    }
    .into())
}

/// Rejects a message with too many batches or transactions. This runs before validation, whose error list would
/// otherwise take far more memory than the message.
fn check_counts(root: &Element) -> Result<(), MessageErrors> {
    for name in ["PmtInf", "CdtTrfTxInf"] {
        let count = root.count(name);
        if count > TRANSFERS_MAX {
            let detail = format!("{count} {name} elements exceed the limit of {TRANSFERS_MAX}");
            return Err(too_large(detail));
        }
    }
    Ok(())
}

fn too_large(detail: String) -> MessageErrors {
    let scope = Scope::Message;
    MessageError {
        path: "/Document".into(),
        code: MessageErrorCode::XmlTooLarge,
        detail,
        scope,
    }
    .into()
}

/// Serializes a payment message as XML, after the same schema, cross-element and size checks as the parser makes.
/// `rules` adds the errors of the message type's cross-element rules. Fails with the errors found.
pub(crate) fn write_document(
    namespace: &str,
    schema: &ElementDecl,
    body: Element,
    rules: impl FnOnce(&Element, &mut Validation),
) -> Result<Vec<u8>, MessageErrors> {
    let document = Document {
        namespace: namespace.into(),
        root: Element::with("Document", vec![body]),
    };
    check_counts(&document.root)?;

    let mut validation = crate::messages::schema::check(&document.root, schema);
    if let Some(body) = document.root.children.first() {
        rules(body, &mut validation);
    }

    validation.into_result()?;
    let elements = document.root.size();
    if elements > ELEMENTS_MAX {
        return Err(too_large(format!(
            "{elements} elements exceed the limit of {ELEMENTS_MAX}"
        )));
    }

    let bytes = crate::messages::xml::write(&document);
    if bytes.len() > BYTES_MAX {
        return Err(too_large(format!(
            "{} bytes exceed the limit of {BYTES_MAX}",
            bytes.len()
        )));
    }

    Ok(bytes)
}
