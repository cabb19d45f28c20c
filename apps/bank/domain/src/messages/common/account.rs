//! ISO 20022 cash account components.

use std::fmt;

use super::{CODED, CodeChoice, ElementBuilder, ID, optional_text, required, required_text};
use crate::messages::error::MessageError;
use crate::messages::schema::{Content, Value, ignored, one, optional, text, value};
use crate::messages::xml::Element;
use crate::money::Currency;

/// The schema of a cash account: ISO 20022 type `CashAccount38`, which equals `CashAccount39` without owner and bank.
pub(crate) const ACCOUNT: Content = Content::Sequence(&[
    one("Id", ACCOUNT_ID),
    optional("Tp", CODED),
    optional("Ccy", value(Value::Currency)),
    optional("Nm", text(70)),
    ignored("Prxy"),
]);

/// The schema of an account identifier: an IBAN or a proprietary number (ISO 20022 type
/// `AccountIdentification4Choice`).
pub(crate) const ACCOUNT_ID: Content = Content::Choice(&[
    one("IBAN", value(Value::Iban)),
    one(
        "Othr",
        Content::Sequence(&[
            one("Id", text(34)),
            optional("SchmeNm", CODED),
            optional("Issr", ID),
        ]),
    ),
]);

/// The identifier of an account in a payment message: an IBAN, or a bank's own account number.
#[derive(Clone, PartialEq, Eq)]
pub enum AccountId {
    /// An international bank account number (ISO 13616).
    Iban(String),
    /// Proprietary account number of at most 34 characters, as used in China.
    Other {
        /// The account number, as the servicing bank writes it.
        number: String,
        /// The numbering scheme to which the account number belongs (`SchmeNm`).
        scheme: Option<CodeChoice>,
        /// The organisation that assigned the account number (`Issr`).
        issuer: Option<String>,
    },
}

impl AccountId {
    /// Creates an account identification from a bank's own account number, as opposed to an IBAN.
    pub fn proprietary(number: impl Into<String>) -> Self {
        Self::Other {
            number: number.into(),
            scheme: None,
            issuer: None,
        }
    }

    /// The IBAN or proprietary number.
    pub fn number(&self) -> &str {
        match self {
            Self::Iban(number) | Self::Other { number, .. } => number,
        }
    }

    pub(crate) fn read(element: &Element) -> Result<Self, MessageError> {
        if let Some(iban) = element.child("IBAN") {
            return Ok(Self::Iban(iban.text.clone()));
        }

        let other = required(element, "Othr")?;
        Ok(Self::Other {
            number: required_text(other, "Id")?,
            scheme: other.child("SchmeNm").map(CodeChoice::read).transpose()?,
            issuer: optional_text(other, "Issr"),
        })
    }

    pub(crate) fn write(&self) -> Element {
        let inner = match self {
            Self::Iban(number) => Element::leaf("IBAN", number),
            Self::Other {
                number,
                scheme,
                issuer,
            } => ElementBuilder::new("Othr")
                .text("Id", number)
                .optional(scheme.as_ref().map(|scheme| scheme.write("SchmeNm")))
                .optional_text("Issr", issuer.as_ref())
                .build(),
        };
        Element::with("Id", vec![inner])
    }
}

/// Prints only the last four characters, because account numbers are personal data.
impl fmt::Debug for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let number: Vec<char> = self.number().chars().collect();
        let shown: String = number[number.len().saturating_sub(4)..].iter().collect();
        write!(
            f,
            "AccountId(*{})",
            if number.len() > 8 { &shown } else { "" }
        )
    }
}

/// An account as a payment message identifies it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Account {
    /// The account's IBAN, or the bank's own number for the account.
    pub id: AccountId,
    /// The type of the account, such as a current or savings account, as an ISO 20022 code or a proprietary value.
    pub kind: Option<CodeChoice>,
    /// Currency, for multi-currency accounts.
    pub currency: Option<Currency>,
    /// Account name, at most 70 characters.
    pub name: Option<String>,
}

impl Account {
    /// Creates an account that is identified only by a bank's own account number, as opposed to an IBAN.
    pub fn proprietary(number: impl Into<String>) -> Self {
        Self {
            id: AccountId::proprietary(number),
            kind: None,
            currency: None,
            name: None,
        }
    }

    pub(crate) fn read(element: &Element) -> Result<Self, MessageError> {
        Ok(Self {
            id: AccountId::read(required(element, "Id")?)?,
            kind: element.child("Tp").map(CodeChoice::read).transpose()?,
            currency: element.text_at(&["Ccy"]).and_then(|code| code.parse().ok()),
            name: optional_text(element, "Nm"),
        })
    }

    pub(crate) fn parts(&self) -> Vec<Element> {
        let kind = self.kind.as_ref().map(|kind| kind.write("Tp"));
        let currency = self
            .currency
            .map(|currency| Element::leaf("Ccy", currency.code()));
        let name = self.name.as_ref().map(|name| Element::leaf("Nm", name));
        [Some(self.id.write()), kind, currency, name]
            .into_iter()
            .flatten()
            .collect()
    }

    pub(crate) fn write(&self, name: &str) -> Element {
        Element::with(name, self.parts())
    }
}
