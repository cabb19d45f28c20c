//! Message validation errors, with stable codes, ISO 20022 reason codes and remedies.

use std::fmt;

/// The maximum number of errors that are listed for one transfer, one batch or the message as a whole. Further errors
/// are only counted.
pub const ERRORS_MAX: usize = 20;
/// Maximum characters of input quoted in an error.
const QUOTED_CHARS_MAX: usize = 40;

macro_rules! fault_codes {
    ($($(#[$doc:meta])* $name:ident = $text:literal, $reason:literal, $remedy:literal;)*) => {
        /// Stable validation error codes. A published code never changes its text or meaning.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum MessageErrorCode {
            $($(#[$doc])* $name,)*
        }

        impl MessageErrorCode {
            /// Every code, for documentation and tests.
            pub const ALL: &'static [Self] = &[$(Self::$name,)*];

            /// Returns the error code as it appears in responses, such as `xml.malformed`.
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$name => $text,)* }
            }

            /// Returns the ISO 20022 reason code (`ExternalStatusReason1Code`) with which a status report rejects a
            /// message for this error, such as `FF01`.
            pub fn reason(self) -> &'static str {
                match self { $(Self::$name => $reason,)* }
            }

            /// Suggested fix for the sender.
            pub fn remedy(self) -> &'static str {
                match self { $(Self::$name => $remedy,)* }
            }
        }
    };
}

fault_codes! {
    /// Not well-formed XML 1.0.
    XmlMalformed = "xml.malformed", "FF01", "send well-formed XML 1.0";
    /// The bytes are not text in a supported encoding, or contradict the declared encoding.
    XmlEncoding = "xml.encoding", "FF01", "save the message as UTF-8, and declare that encoding";
    /// The XML has a document type declaration (DTD) or a custom entity.
    XmlForbidden = "xml.forbidden", "FF01", "remove DTDs and custom entities";
    /// The XML message exceeds the limit on its size in bytes, its number of elements or its nesting depth.
    XmlTooLarge = "xml.too_large", "FF01", "split the message";
    /// The message is of a type or a version that this endpoint does not accept.
    MessageUnexpected = "message.unexpected", "FF01", "send a supported message type and version";
    /// A required element is missing.
    ElementMissing = "element.missing", "FF01", "add the element";
    /// An element that is optional in the schema is needed to execute the payment.
    ElementRequired = "element.required", "CH21", "add the element";
    /// The element is not in the schema.
    ElementUnknown = "element.unknown", "FF01", "remove the element, or spell it as the schema does";
    /// The element is out of schema order.
    ElementMisplaced = "element.misplaced", "FF01", "put the elements into the schema's order";
    /// An XML element occurs more often than the message's schema allows.
    ElementRepeated = "element.repeated", "FF01", "send the element once, or as often as the schema allows";
    /// An XML element is valid under ISO 20022, but this bank does not support it. The ISO 20022 reason code is `AG03`.
    ElementUnsupported = "element.unsupported", "AG03", "remove the element, or submit the payment at a branch";
    /// An element that should have child elements has text, or an element that should have a value has child elements.
    ElementContent = "element.content", "FF01", "match the element's content type in the schema";
    /// The attribute is not in the schema.
    AttributeUnknown = "attribute.unknown", "FF01", "remove the attribute";
    /// A required attribute is missing.
    AttributeMissing = "attribute.missing", "FF01", "add the attribute";
    /// The value is empty or only white space.
    ValueEmpty = "value.empty", "FF01", "provide a value, or omit the optional element";
    /// An element's text has more characters than the schema allows.
    ValueTooLong = "value.too_long", "FF01", "shorten the value";
    /// The value does not match the schema's pattern.
    ValuePattern = "value.pattern", "FF01", "use the format defined by the schema";
    /// An element's value is not one of the codes that the schema allows for it.
    ValueCode = "value.code", "FF01", "use a code from the code set";
    /// An element of a message does not contain a valid date or time.
    ValueDate = "value.date", "DT01", "use a valid date, such as 2026-11-23 or 2026-11-23T09:30:00+08:00";
    /// An element of a message does not contain a number in the form that the schema requires.
    ValueNumber = "value.number", "FF01", "use digits with an optional decimal point";
    /// An account number whose check digits are wrong.
    AccountCheckDigits = "account.check_digits", "AC01", "verify the account number and its check digits";
    /// An identifier of a bank or company whose form or check digits are wrong.
    AgentIdentifier = "agent.identifier", "RC01", "check the bank's identifier";
    /// A currency code in a message is malformed, or names a currency that the bank does not support. The ISO 20022
    /// reason code is `AM03`.
    CurrencyUnknown = "amount.currency_unknown", "AM03", "use a supported ISO 4217 currency";
    /// An amount in a message has more decimal places than its currency, such as 1.10 JPY.
    AmountDecimals = "amount.decimals", "AM12", "use at most the currency's decimal places";
    /// A payment's amount is zero, but must be positive.
    AmountZero = "amount.zero", "AM01", "use a positive amount";
    /// An amount in a message is outside the range that the bank accepts. The ISO 20022 reason code is `AM12`.
    AmountRange = "amount.out_of_range", "AM12", "split the payment";
    /// A message uses several currencies where it must use only one. The ISO 20022 reason code is `AM11`.
    CurrencyMixed = "amount.currency_mixed", "AM11", "send one message per currency";
    /// The number of transfers that a message declares in `NbOfTxs` differs from the number that it contains.
    CountMismatch = "count.mismatch", "AM18", "correct NbOfTxs, or send the transfers that are missing";
    /// The total computed from the message's amounts differs from the sum that the message declares.
    SumMismatch = "sum.mismatch", "AM10", "correct the control sum, or the amounts";
    /// Duplicate identifier within the message.
    IdentifierDuplicate = "identifier.duplicate", "AM05", "give each new file and transfer its own identifier";
    /// The requested execution date is before the current business day.
    DatePast = "date.past", "DT01", "request execution today or later";
    /// A date in a message, such as a payment's execution date, is further in the future than the bank accepts.
    DateTooFar = "date.too_far", "DT01", "submit the payment closer to its execution date";
    /// The message combines elements in a way that ISO 20022 forbids, such as a value that is set both in the group
    /// header and in a transfer.
    RuleBroken = "rule.broken", "CH17", "resolve the conflict described in the detail";
    /// In an account statement, the opening balance plus the entries does not equal the closing balance.
    StatementUnbalanced = "statement.unbalanced", "NARR", "correct the entries or the balances";
}

impl fmt::Display for MessageErrorCode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The part of a message that an error rejects. Indexes start at 0; transfers are indexed per batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Scope {
    /// The error rejects the whole message, with all its transfers.
    Message,
    /// The error rejects the payment instruction (`PmtInf`) with this index, with all its transfers.
    Batch(usize),
    /// The error rejects one transfer, given as (batch index, transfer index). The batch index is 0 in messages without
    /// batches.
    Transfer(usize, usize),
}

/// A message validation error.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{path}: {code}: {detail}; {}", code.remedy())]
pub struct MessageError {
    /// The location of the error in the message, as an `XPath` without namespaces, such as
    /// `/Document/CstmrCdtTrfInitn/PmtInf[2]/CdtTrfTxInf[17]/Amt`.
    pub path: String,
    /// The stable code of the error, which also determines the ISO 20022 reason code and the suggested fix.
    pub code: MessageErrorCode,
    /// Human-readable description.
    pub detail: String,
    /// How much of the message the error rejects: the whole message, one payment instruction, or one transfer.
    pub scope: Scope,
}

/// Validation errors in detection order; never empty when returned as `Err`.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MessageErrors {
    listed: Vec<MessageError>,
    omitted: usize,
}

impl MessageErrors {
    /// Adds an error. Beyond [`ERRORS_MAX`], errors are only counted.
    pub fn push(&mut self, violation: MessageError) {
        if self.listed.len() < ERRORS_MAX {
            self.listed.push(violation);
        } else {
            self.omitted += 1;
        }
    }

    /// Appends the errors of `others`, even if the list then exceeds [`ERRORS_MAX`], and adds their count of omitted
    /// errors.
    pub fn append(&mut self, others: Self) {
        self.listed.extend(others.listed);
        self.omitted += others.omitted;
    }

    /// Returns the validation errors that were kept, in the order of detection. Errors beyond the limit are only
    /// counted.
    pub fn listed(&self) -> &[MessageError] {
        &self.listed
    }

    /// True if there are no errors.
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty()
    }

    /// Returns the ISO 20022 status reason code of the first error, such as `FF01`; `NARR` (narrative) if there is no
    /// error.
    pub fn reason(&self) -> &'static str {
        self.listed
            .first()
            .map_or("NARR", |violation| violation.code.reason())
    }

    /// Returns `Err` if there are any errors.
    pub fn into_result(self) -> Result<(), Self> {
        if self.is_empty() { Ok(()) } else { Err(self) }
    }
}

impl From<MessageError> for MessageErrors {
    fn from(violation: MessageError) -> Self {
        Self {
            listed: vec![violation],
            omitted: 0,
        }
    }
}

impl fmt::Display for MessageErrors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, violation) in self.listed.iter().enumerate() {
            write!(f, "{}{violation}", if index == 0 { "" } else { "\n" })?;
        }
        if self.omitted > 0 {
            write!(f, "\nand {} more", self.omitted)
        } else {
            Ok(())
        }
    }
}

impl std::error::Error for MessageErrors {}

/// Cuts text from a received message to its first 40 characters, so that an error can quote it.
pub(crate) fn truncate(text: &str) -> &str {
    text.char_indices()
        .nth(QUOTED_CHARS_MAX)
        .map_or(text, |(at, _)| &text[..at])
}

/// Truncates and quotes input for use in an error.
pub(crate) fn quote(text: &str) -> String {
    let prefix = truncate(text);
    format!(
        "{prefix:?}{}",
        if prefix.len() < text.len() { "…" } else { "" }
    )
}
