//! What a copybook does not say about its program and its dataset (ADR 0108).
//!
//! `None` leaves a convention open, which is an error wherever it would change a value.

/// How the columns of a copybook are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SourceFormat {
    /// Column 7 is the indicator, and the code is in columns 8 to 72.
    Fixed,
    /// The whole line is code, unless it starts with `*`.
    Free,
}

/// The decimal point of edited pictures. The other character separates groups of digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DecimalPoint {
    /// The compiler's default.
    Period,
    /// `DECIMAL-POINT IS COMMA`.
    Comma,
}

/// How an item with `USAGE COMP` is stored. `COMP-3`, `COMP-4` and `BINARY` mean the same on both systems.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CompFormat {
    /// As a binary integer, on z/OS.
    Binary,
    /// As packed decimal, on IBM i.
    Packed,
}

/// The space that the text of a Db2 `VARCHAR` takes in a record.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VarcharSize {
    /// The column's maximum length.
    Padded,
    /// The length of the value, so the following items move up, as with `UNLOAD ... NOPAD`.
    Unpadded,
}

/// What `PIC N` without `USAGE` means, by the compiler option `NSYMBOL`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NationalSymbol {
    /// UTF-16.
    National,
    /// Double-byte EBCDIC.
    Dbcs,
}

/// The space that a table with `DEPENDING ON` takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TableSize {
    /// That of its occurrences, so the following items move up.
    Shrink,
    /// That of its maximum.
    Full,
}

/// The format of `COMP-1` and `COMP-2`.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum FloatFormat {
    /// IBM's, which Enterprise COBOL always uses.
    #[default]
    Hexadecimal,
    /// Big-endian IEEE 754.
    Ieee,
}

/// The conventions of a copybook's text.
#[derive(Debug, Clone, Copy, Default)]
pub struct Dialect {
    /// Detected for each member by default.
    pub source_format: Option<SourceFormat>,
    /// Needed if a picture has a comma that could be its decimal point.
    pub decimal_point: Option<DecimalPoint>,
    /// Needed if the record has the same length in both formats. Otherwise `COMP` is binary.
    pub comp: Option<CompFormat>,
}

/// The conventions of a dataset. A name in a rule can be qualified, as in `GROUP.FIELD`.
#[derive(Debug, Clone, Default)]
#[expect(clippy::struct_excessive_bools, reason = "independent conventions")]
pub struct CodecOptions {
    /// `FIELD=VALUE:ITEM`, `CONDITION:ITEM`, or `*:ITEM` for any other record; the first match wins. An area without any is read as its first item.
    pub selections: Vec<String>,
    /// `ITEM=spaces`, `ITEM=low-values` or `ITEM=high-values`. A group stands for its zoned, packed and edited numbers.
    pub nulls: Vec<String>,
    /// The unsigned integers whose digits may have spaces or low-values around them.
    pub padded: Vec<String>,
    /// Needed for fixed records with fields after such a table. Otherwise it shrinks.
    pub table_size: Option<TableSize>,
    /// Needed with a code page that has double-byte characters. Otherwise it is UTF-16.
    pub national_symbol: Option<NationalSymbol>,
    /// The format of floating-point items.
    pub floats: FloatFormat,
    /// Whether binary items may exceed their picture, as with the compiler option `TRUNC(BIN)`.
    pub has_full_range_binary: bool,
    /// Whether bytes outside all items may be other than spaces and low-values.
    pub allows_undeclared: bool,
    /// Whether text may look like another encoding: double-byte EBCDIC, or ASCII.
    pub allows_dbcs_bytes: bool,
    /// Whether double-byte text may end without its shift-in, because a `MOVE` to a shorter item has cut the text.
    pub allows_cut_text: bool,
    /// Padded by default. A variable record that is too short for that reading is rejected.
    pub varchar_size: Option<VarcharSize>,
}
