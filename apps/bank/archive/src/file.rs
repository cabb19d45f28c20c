//! Encodes and decodes one Parquet file, which has one row group.

use std::sync::Arc;

use bytes::Bytes;
use parquet::basic::{Compression, Encoding, GzipLevel};
use parquet::errors::ParquetError;
use parquet::file::properties::{EnabledStatistics, WriterProperties};
use parquet::file::reader::{FileReader as _, SerializedFileReader};
use parquet::file::writer::SerializedFileWriter;
use parquet::schema::parser::parse_message_type;

use crate::entry::{self, ArchivedEntry, ControlTotals, control_totals};

/// The columns with few distinct values.
const DICTIONARY_COLUMNS: [&str; 8] = [
    "kind",
    "currency",
    "gl",
    "default_gl",
    "contra_account",
    "contra_offset",
    "contra_gl",
    "contra_default_gl",
];

/// Why a file cannot be written, or is not the expected file.
#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    /// The content is not a Parquet file with the archive's columns.
    #[error(transparent)]
    Parquet(#[from] ParquetError),
    /// The file has other entries than were recorded for it.
    #[error("the entries do not match the file's control totals")]
    Totals,
}

/// Encodes rows as a Parquet file. Rows in the order of account, day and number compress best.
pub fn encode(rows: &[ArchivedEntry]) -> Result<Vec<u8>, FormatError> {
    let mut properties = WriterProperties::builder()
        .set_compression(Compression::GZIP(GzipLevel::try_new(9)?))
        .set_dictionary_enabled(false)
        .set_offset_index_disabled(true)
        .set_statistics_enabled(EnabledStatistics::None)
        // Lets a query for one account skip the other files.
        .set_column_statistics_enabled("account".into(), EnabledStatistics::Chunk);
    for name in DICTIONARY_COLUMNS {
        properties = properties.set_column_dictionary_enabled(name.into(), true);
    }
    for name in ["posting", "peer_posting", "idempotency_key", "details"] {
        properties = properties.set_column_encoding(name.into(), Encoding::DELTA_BYTE_ARRAY);
    }
    for name in ["entry", "created_at", "amount_minor", "balance_minor"] {
        properties = properties.set_column_encoding(name.into(), Encoding::DELTA_BINARY_PACKED);
    }

    let schema = Arc::new(parse_message_type(&entry::schema())?);
    let mut writer = SerializedFileWriter::new(Vec::new(), schema, Arc::new(properties.build()))?;
    let mut group = writer.next_row_group()?;
    entry::write_columns(&mut group, rows)?;
    group.close()?;

    Ok(writer.into_inner()?)
}

/// Decodes a file. Fails unless its rows have the `expected` control totals.
pub fn decode(
    content: Vec<u8>,
    expected: &ControlTotals,
) -> Result<Vec<ArchivedEntry>, FormatError> {
    let reader = SerializedFileReader::new(Bytes::from(content))?;
    let [group] = reader.metadata().row_groups() else {
        return Err(FormatError::Totals);
    };

    let count = u16::try_from(group.num_rows()).map_err(|_| FormatError::Totals)?;
    let mut rows = vec![ArchivedEntry::default(); count.into()];
    entry::read_columns(&*reader.get_row_group(0)?, &mut rows)?;

    if control_totals(&rows) == *expected {
        Ok(rows)
    } else {
        Err(FormatError::Totals)
    }
}

#[cfg(test)]
mod tests {
    use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

    use jiff::Timestamp;
    use jiff::civil::date;
    use jiff::tz::TimeZone;
    use uuid::Uuid;

    use super::*;

    fn rows() -> Vec<ArchivedEntry> {
        let deposit = ArchivedEntry {
            account: "000010000000000017".to_owned(),
            booking_day: date(2026, 1, 31),
            entry: 8,
            amount_minor: 500,
            balance_minor: Some(i64::MIN),
            contra_account: Some("cash".to_owned()),
            contra_offset: Some(-1),
            posting: Uuid::max(),
            created_at: "2026-01-31T08:00:00.000001Z".parse().unwrap(),
            text: "工资".to_owned(),
            ..ArchivedEntry::default()
        };
        let debit = ArchivedEntry {
            amount_minor: -70,
            value_day: Some(date(1969, 12, 31)),
            details: Some(String::new()),
            reverses: Some(Uuid::nil()),
            is_inherited: true,
            ..ArchivedEntry::default()
        };
        vec![deposit, debit]
    }

    #[test]
    fn decodes_only_a_complete_file_with_the_recorded_totals() {
        let rows = rows();
        let totals = control_totals(&rows);
        let content = encode(&rows).unwrap();

        assert_eq!(decode(content.clone(), &totals).unwrap(), rows);
        assert!(decode(encode(&rows[..1]).unwrap(), &totals).is_err());
        for length in 0..content.len() {
            assert!(decode(content[..length].to_vec(), &totals).is_err());
        }
    }

    /// A pseudo-random number below `bound`, which depends only on the arguments.
    fn random(row: i64, field: &str, bound: i64) -> i64 {
        let hash = BuildHasherDefault::<DefaultHasher>::new().hash_one((row, field));
        hash.cast_signed().rem_euclid(bound)
    }

    /// One side of a transfer, in a month of 13 million transfers in which each account has 26 entries.
    fn transfer_row(row: i64, is_local: bool) -> ArchivedEntry {
        let micros = (row % 26) * 100_000_000_000 + random(row, "time", 100_000_000_000);
        let created_at = Timestamp::from_microsecond(1_767_225_600_000_000 + micros).unwrap();
        let bits = |field| random(row, field, i64::MAX).unsigned_abs();
        let id = |field| {
            let time = created_at.as_millisecond().unsigned_abs() << 16;
            Uuid::from_u64_pair(
                time | 0x7000 | random(row, field, 4_093).unsigned_abs(),
                bits(field),
            )
        };
        let account = format!("00017{:013}", row / 26 * 54_617);
        let other = format!(
            "{:05}{:013}",
            random(row, "slot", 5_461),
            random(row, "serial", 10_000_000)
        );
        let key = Uuid::from_u64_pair(bits("key"), bits("rest of the key"));

        let is_payer = random(row, "side", 2) == 0;
        let mut entry = ArchivedEntry {
            account: account.clone(),
            booking_day: TimeZone::UTC.to_datetime(created_at).date(),
            entry: micros / 100_000,
            amount_minor: random(row, "amount", 100_000) * if is_payer { -1 } else { 1 },
            currency: "CNY".to_owned(),
            balance_minor: Some(
                random(row / 26, "balance", 10_000_000) + random(row, "change", 300_000),
            ),
            default_gl: Some("0001/0001/201101".to_owned()),
            contra_account: (!is_local).then(|| "in_transit".to_owned()),
            contra_offset: (!is_local).then_some(if is_payer { 1 } else { -1 }),
            posting: id("posting"),
            kind: match (is_local, is_payer) {
                (true, _) => "transfer",
                (false, true) => "transfer_out",
                (false, false) => "transfer_in",
            }
            .to_owned(),
            created_at,
            ..ArchivedEntry::default()
        };

        if is_payer {
            entry.to_account = Some(other);
            entry.idempotency_key = Some(format!("channel/0001/mobile {key}"));
        } else if is_local {
            entry.to_account = Some(account);
            entry.ordering_account = Some(other);
        } else {
            entry.peer_posting = Some(id("peer"));
            entry.details = Some(format!(
                r#"{{"debtor": "李冰", "debtor_account": "{other}"}}"#
            ));
        }
        entry
    }

    #[test]
    fn transfers_take_the_documented_space() {
        let sizes = [true, false].map(|is_local| {
            let rows: Vec<_> = (0..4_096).map(|row| transfer_row(row, is_local)).collect();
            encode(&rows).unwrap().len() / 2_048
        });
        assert!(
            sizes[0] <= 100 && sizes[1] <= 114,
            "bytes per transfer: {sizes:?}"
        );
    }

    #[test]
    fn totals_include_contra_entries() {
        let total = control_totals(&rows())[""];
        assert_eq!(
            (total.entries, total.debits_minor, total.credits_minor),
            (3, 570, 500)
        );

        let entries: Vec<_> = rows()
            .into_iter()
            .flat_map(ArchivedEntry::with_contra)
            .collect();
        assert_eq!(control_totals(&entries)[""], total);
        assert_eq!((entries[1].account.as_str(), entries[1].entry), ("cash", 7));
    }
}
