//! Turns the messages of logical replication into SQL (PostgreSQL manual, "Logical Replication Message Formats", version 1).

use std::collections::BTreeMap;

use dujiang_types::validation::join;

use crate::sql::{identifier, literal};

/// The size of a column's type and type modifier in a `Relation` message.
const TYPE_BYTES: usize = 8;

/// The name, columns and key of a table in a logical replication's publication, as read from the system catalogs. They
/// are needed to turn the table's changes into SQL.
#[derive(Debug, Default)]
pub(super) struct PublishedTable {
    /// The table's quoted name, with its schema.
    pub(super) name: String,
    /// The table's schema and name, in a form that is the same in all versions. Versions quote different keywords.
    pub(super) key: String,
    /// The SQL expression for the table's own rows, without the rows of tables that inherit from it.
    pub(super) own_rows: String,
    /// The table's columns that are not generated, by quoted name. For a key column, the value is its equality operator
    /// and its type.
    pub(super) columns: BTreeMap<String, Option<(String, String)>>,
}

/// A table's column as a logical replication stream describes it: its name, and whether it is part of the replica
/// identity. Rows list their values in the order of these columns.
struct Column {
    /// The column's quoted name.
    name: String,
    is_identity: bool,
}

/// A row's values as SQL literals. `None` stands for a TOAST value that an update has left unchanged.
type Tuple = Vec<Option<String>>;

/// A decoded logical replication message: the start of a transaction, a change to repeat on the receiving database, or
/// something that needs no action.
pub(super) enum Event {
    /// A transaction begins, whose commit has this WAL position.
    Begin(u64),
    /// SQL statements that repeat a change on the subscriber. Each statement reports one row if it had its effect.
    Change(String),
    Other,
}

/// A cursor over the bytes of a logical replication message, from which the message's fields are read one after
/// another.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        let (head, rest) = self.0.split_first_chunk::<N>()?;
        self.0 = rest;
        Some(*head)
    }

    fn byte(&mut self) -> Option<u8> {
        self.array().map(u8::from_be_bytes)
    }

    fn int32(&mut self) -> Option<u32> {
        self.array().map(u32::from_be_bytes)
    }

    fn text(&mut self, length: usize) -> Option<&'a str> {
        let (head, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        std::str::from_utf8(head).ok()
    }

    /// Reads the message's next field, a string that ends with a zero byte. `None` if the zero byte is missing, or the
    /// text is not UTF-8.
    fn string(&mut self) -> Option<&'a str> {
        let length = self.0.iter().position(|byte| *byte == 0)?;
        self.text(length + 1)?.strip_suffix('\0')
    }

    /// Reads a row's values (`TupleData`), and skips the preceding byte that says whether the tuple is old or new.
    fn tuple(&mut self) -> Option<Tuple> {
        self.byte()?;
        let mut values = Vec::new();
        for _ in 0..u16::from_be_bytes(self.array()?) {
            values.push(match self.byte()? {
                b'n' => Some("NULL".to_owned()),
                b'u' => None,
                b't' => {
                    let length = usize::try_from(self.int32()?).ok()?;
                    Some(literal(self.text(length)?))
                }
                _ => return None,
            });
        }
        Some(values)
    }

    /// The columns of a `Relation` message, which follow its schema, name and kind of replica identity.
    fn columns(&mut self) -> Option<Vec<Column>> {
        self.string()?;
        self.string()?;
        self.byte()?;

        let mut columns = Vec::new();
        for _ in 0..u16::from_be_bytes(self.array()?) {
            let is_identity = self.byte()? == 1;
            let name = identifier(self.string()?);
            self.array::<TYPE_BYTES>()?;
            columns.push(Column { name, is_identity });
        }
        Some(columns)
    }
}

/// Turns the messages of one logical replication stream into SQL. The decoder remembers each table's columns, which the
/// stream sends before the table's first change.
pub(super) struct Decoder<'a> {
    tables: &'a BTreeMap<u32, PublishedTable>,
    columns: BTreeMap<u32, Vec<Column>>,
}

impl<'a> Decoder<'a> {
    pub(super) fn new(tables: &'a BTreeMap<u32, PublishedTable>) -> Self {
        Self {
            tables,
            columns: BTreeMap::new(),
        }
    }

    /// Decodes one `pgoutput` message. Returns `None` if the message is malformed, or concerns an unknown table.
    pub(super) fn decode(&mut self, message: &[u8]) -> Option<Event> {
        let mut fields = Fields(message);
        match fields.byte()? {
            b'B' => Some(Event::Begin(u64::from_be_bytes(fields.array()?))),
            b'R' => {
                self.columns.insert(fields.int32()?, fields.columns()?);
                Some(Event::Other)
            }
            b'T' => {
                let count = fields.int32()?;
                fields.byte()?;

                // Unlike TRUNCATE, DELETE can follow a change with a deferred check in one transaction.
                let mut statements = Vec::new();
                for _ in 0..count {
                    let table = self.tables.get(&fields.int32()?)?;
                    statements.push(format!(
                        "WITH deleted AS (DELETE FROM {}) SELECT;",
                        table.own_rows
                    ));
                }
                Some(Event::Change(statements.concat()))
            }
            kind @ (b'I' | b'U' | b'D') => self.row_change(kind, fields).map(Event::Change),
            b'C' | b'O' | b'Y' => Some(Event::Other),
            _ => None,
        }
    }

    fn row_change(&self, kind: u8, mut fields: Fields<'_>) -> Option<String> {
        let oid = fields.int32()?;
        let table = self.tables.get(&oid)?;
        let columns = self.columns.get(&oid)?;
        let first = fields.tuple()?;

        // The receiver would evaluate the default of an omitted column. It rejects an unknown column by itself.
        if columns.len() < table.columns.len() {
            return None;
        }

        Some(match kind {
            b'I' => format!("{};", insert_sql(table, columns, &first)),
            b'D' => format!("{};", delete_sql(table, columns, &first)?),
            _ => {
                // An update has an old tuple only if the new one does not identify the row. UPDATE could not set a column that
                // is GENERATED ALWAYS AS IDENTITY.
                let delete = delete_sql(table, columns, &first)?;
                let new = if fields.0.is_empty() {
                    first
                } else {
                    fields.tuple()?
                };
                format!(
                    "WITH deleted AS ({delete} RETURNING *) {} FROM deleted;",
                    insert_sql(table, columns, &new)
                )
            }
        })
    }
}

fn insert_sql(table: &PublishedTable, columns: &[Column], row: &[Option<String>]) -> String {
    if columns.is_empty() {
        return format!("INSERT INTO {} DEFAULT VALUES", table.name);
    }

    let names = join(columns.iter().map(|column| &column.name));
    let values = columns
        .iter()
        .zip(row)
        .map(|(column, value)| value.as_ref().unwrap_or(&column.name));
    format!(
        "INSERT INTO {} ({names}) OVERRIDING SYSTEM VALUE SELECT {}",
        table.name,
        join(values)
    )
}

/// A `DELETE` for exactly one row that matches the replica identity columns of `row`. Only one row is deleted, because
/// a table without a key can have equal rows.
fn delete_sql(
    table: &PublishedTable,
    columns: &[Column],
    row: &[Option<String>],
) -> Option<String> {
    let mut conditions = vec!["true".to_owned()];
    for (Column { name, .. }, value) in columns
        .iter()
        .zip(row)
        .filter(|(column, _)| column.is_identity)
    {
        let value = value.as_ref()?;
        conditions.push(match table.columns.get(name)? {
            Some((equals, type_name)) => format!("{name} {equals} {value}::{type_name}"),
            // Not every type has an equality operator.
            None => format!("format('%L', {name}) COLLATE \"C\" = quote_nullable({value}::text)"),
        });
    }

    let rows = &table.own_rows;
    Some(format!(
        "DELETE FROM {rows} WHERE (tableoid, ctid) = (SELECT tableoid, ctid FROM {rows} WHERE {} LIMIT 1)",
        conditions.join(" AND ")
    ))
}
