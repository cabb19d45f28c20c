//! Why a copybook entry, a selection or a value cannot be used.

/// Why bytes are not a value of their item, or a value does not fit its item.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum ValueError {
    #[error("{index:02X} is not a character of CCSID {ccsid}")]
    UnknownCode { index: usize, ccsid: u16 },
    #[error("{character:?} is not a {kind}character of CCSID {ccsid}")]
    UnknownCharacter {
        character: char,
        kind: &'static str,
        ccsid: u16,
    },
    #[error("a shift-in is missing")]
    MissingShiftIn,
    #[error("it is not UTF-16")]
    InvalidUtf16,
    #[error("it does not match its picture")]
    PictureMismatch,
    #[error("it needs {needed} bytes, and has {available}")]
    TextTooLong { needed: usize, available: usize },
    #[error("it must be a string")]
    ExpectedString,
    #[error("it must be a number within the range of hexadecimal floating point")]
    ExpectedFloat,
    #[error(r#"it must be an integer, or a decimal in a string such as "12.50""#)]
    ExpectedNumber,
    #[error("a digit is invalid")]
    InvalidDigit,
    #[error("the sign is invalid")]
    InvalidSign,
    #[error("an unsigned number is negative")]
    NegativeUnsigned,
    #[error("the number has more digits than its picture")]
    TooManyDigits,
    #[error("it is not a decimal number")]
    InvalidDecimal,
    #[error("it is more precise than its picture")]
    TooPrecise,
    #[error("it does not fit its picture")]
    OutOfRange,
}

/// A defect in one data description entry. The caller adds the file and the line.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EntryError {
    #[error("a clause is incomplete")]
    IncompleteClause,
    #[error("{word} is not a count")]
    InvalidCount { word: String },
    #[error("a period is missing before {word}")]
    MissingPeriod { word: String },
    #[error("OCCURS needs a positive count, or a range with DEPENDING ON")]
    InvalidOccurs,
    #[error("{word} is not a supported clause; is a period missing?")]
    UnsupportedClause { word: String },
    #[error("expected a level number, not {word}")]
    InvalidLevel { word: String },
    #[error("{name} is not a data name")]
    InvalidName { name: String },
    #[error("it has neither a PICTURE nor subordinate items")]
    MissingPicture,
    #[error("PICTURE {picture} is invalid, or not supported with this usage")]
    UnsupportedPicture { picture: String },
    #[error("a group cannot have a PICTURE")]
    GroupWithPicture,
    #[error("{name}: {cause}")]
    Clause { name: String, cause: Box<Self> },
}

/// Why a rule cannot choose among the items that redefine an area.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum SelectionError {
    #[error("expected FIELD=VALUE:ITEM or CONDITION:ITEM")]
    Syntax,
    #[error("{variant} neither redefines an item nor is redefined")]
    NotRedefined { variant: String },
    #[error("the copybook has no {kind} {name}")]
    UnknownDiscriminator { kind: &'static str, name: String },
    #[error("a discriminator must be an elementary item")]
    GroupDiscriminator,
    #[error("{name} is in another table, or follows a variable one")]
    UnreachableDiscriminator { name: String },
    #[error("{literal} does not have {size} bytes")]
    LiteralLength { literal: String, size: usize },
    #[error(transparent)]
    Literal(#[from] ValueError),
}

/// Why a dataset's conventions do not fit its layout.
#[derive(Debug, thiserror::Error)]
#[allow(missing_docs, reason = "the messages describe the variants")]
pub enum CodecError {
    #[error(
        "{item} has SYNC after a variable table, which is supported only for tables at their full size"
    )]
    SyncAfterVariableTable { item: String },
    #[error("the selection {text}: {cause}")]
    Selection { text: String, cause: SelectionError },
}
