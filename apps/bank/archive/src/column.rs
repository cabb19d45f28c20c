//! Maps the types of Rust fields to Parquet columns.

use jiff::civil::{Date, date};
use jiff::{SignedDuration, Timestamp};
use parquet::data_type::{
    BoolType, ByteArray, ByteArrayType, DataType, FixedLenByteArray, FixedLenByteArrayType,
    Int32Type, Int64Type,
};
use parquet::errors::{ParquetError, Result};
use parquet::file::reader::RowGroupReader;
use parquet::file::writer::SerializedRowGroupWriter;
use uuid::Uuid;

const EPOCH: Date = date(1970, 1, 1);

type Stored<C> = <<C as Column>::Physical as DataType>::T;

/// The type of a field that is stored as one column.
pub(crate) trait Column: Sized {
    type Physical: DataType;
    /// The physical type and the annotation, in the syntax of a Parquet schema.
    const TYPE: (&'static str, &'static str);

    /// The value to store; `None` for null.
    fn store(&self) -> Option<Stored<Self>>;

    /// Converts a stored value or null; `None` if the type has no such value.
    fn load(stored: Option<Stored<Self>>) -> Option<Self>;
}

impl Column for bool {
    type Physical = BoolType;
    const TYPE: (&'static str, &'static str) = ("BOOLEAN", "");

    fn store(&self) -> Option<bool> {
        Some(*self)
    }

    fn load(stored: Option<bool>) -> Option<Self> {
        stored
    }
}

impl Column for i64 {
    type Physical = Int64Type;
    const TYPE: (&'static str, &'static str) = ("INT64", "");

    fn store(&self) -> Option<i64> {
        Some(*self)
    }

    fn load(stored: Option<i64>) -> Option<Self> {
        stored
    }
}

impl Column for String {
    type Physical = ByteArrayType;
    const TYPE: (&'static str, &'static str) = ("BYTE_ARRAY", "(STRING)");

    fn store(&self) -> Option<ByteArray> {
        Some(self.as_str().into())
    }

    fn load(stored: Option<ByteArray>) -> Option<Self> {
        stored?.as_utf8().ok().map(str::to_owned)
    }
}

impl Column for Uuid {
    type Physical = FixedLenByteArrayType;
    const TYPE: (&'static str, &'static str) = ("FIXED_LEN_BYTE_ARRAY (16)", "(UUID)");

    fn store(&self) -> Option<FixedLenByteArray> {
        Some(self.as_bytes().to_vec().into())
    }

    fn load(stored: Option<FixedLenByteArray>) -> Option<Self> {
        Self::from_slice(stored?.data()).ok()
    }
}

impl Column for Date {
    type Physical = Int32Type;
    const TYPE: (&'static str, &'static str) = ("INT32", "(DATE)");

    fn store(&self) -> Option<i32> {
        (self.duration_since(EPOCH).as_hours() / 24).try_into().ok()
    }

    fn load(stored: Option<i32>) -> Option<Self> {
        EPOCH
            .checked_add(SignedDuration::from_hours(24 * i64::from(stored?)))
            .ok()
    }
}

impl Column for Timestamp {
    type Physical = Int64Type;
    const TYPE: (&'static str, &'static str) = ("INT64", "(TIMESTAMP(MICROS, true))");

    fn store(&self) -> Option<i64> {
        Some(self.as_microsecond())
    }

    fn load(stored: Option<i64>) -> Option<Self> {
        Self::from_microsecond(stored?).ok()
    }
}

impl<C: Column> Column for Option<C> {
    type Physical = C::Physical;
    const TYPE: (&'static str, &'static str) = C::TYPE;

    fn store(&self) -> Option<Stored<C>> {
        self.as_ref()?.store()
    }

    fn load(stored: Option<Stored<C>>) -> Option<Self> {
        match stored {
            Some(_) => C::load(stored).map(Some),
            None => Some(None),
        }
    }
}

/// The column's line in a Parquet schema.
pub(crate) fn declare<C: Column>(name: &str) -> String {
    let (physical, annotation) = C::TYPE;
    format!("OPTIONAL {physical} {name} {annotation};")
}

/// Writes one field of all rows as the next column of a row group.
pub(crate) fn write<R, C: Column>(
    group: &mut SerializedRowGroupWriter<'_, Vec<u8>>,
    rows: &[R],
    field: fn(&R) -> &C,
) -> Result<()> {
    let mut levels = Vec::with_capacity(rows.len());
    let mut values = Vec::with_capacity(rows.len());
    for row in rows {
        let value = field(row).store();
        levels.push(i16::from(value.is_some()));
        values.extend(value);
    }

    let missing = || ParquetError::General("the schema has too few columns".to_owned());
    let mut column = group.next_column()?.ok_or_else(missing)?;
    column
        .typed::<C::Physical>()
        .write_batch(&values, Some(&levels), None)?;
    column.close()
}

/// Reads the column `name` of a row group into one field of all rows.
pub(crate) fn read<R, C: Column>(
    group: &dyn RowGroupReader,
    name: &str,
    rows: &mut [R],
    field: fn(&mut R) -> &mut C,
) -> Result<()> {
    let invalid = || ParquetError::General(format!("the column {name} is missing or invalid"));
    let mut columns = group.metadata().columns().iter();
    let index = columns.position(|column| column.column_descr().name() == name);
    let reader = group.get_column_reader(index.ok_or_else(invalid)?)?;
    let mut reader = C::Physical::get_column_reader(reader).ok_or_else(invalid)?;

    let mut levels = Vec::new();
    let mut values = Vec::new();
    reader.read_records(rows.len(), Some(&mut levels), None, &mut values)?;
    if levels.len() != rows.len() {
        return Err(invalid());
    }

    let mut values = values.into_iter();
    for (row, level) in rows.iter_mut().zip(levels) {
        let value = if level == 0 { None } else { values.next() };
        *field(row) = C::load(value).ok_or_else(invalid)?;
    }

    Ok(())
}
