//! The facts about one SQL statement that do not depend on earlier statements.

use std::collections::BTreeSet;

use serde::Serialize;
use squawk_syntax::{SyntaxKind, SyntaxNode};

use super::script::Script;
use super::syntax::{ObjectName, Usage, clauses, keywords, kind_of, names, text};

/// The built-in SQL functions that dumps and backfills commonly call, and that are known to change neither a schema nor
/// a row.
const KNOWN_FUNCTIONS: &str = "abs age array_agg array_append array_length array_remove array_to_string avg bool_and bool_or btrim \
    cardinality ceil clock_timestamp coalesce concat concat_ws convert convert_from convert_to count current_setting date_part date_trunc \
    decode encode floor format gen_random_uuid generate_series greatest json_agg json_build_object jsonb_agg jsonb_array_elements \
    jsonb_build_array jsonb_build_object jsonb_each jsonb_object_agg jsonb_set lag lead least left length lower lpad ltrim make_date \
    make_interval max md5 min nextval now nullif pg_char_to_encoding pg_get_serial_sequence random rank regexp_replace repeat replace \
    right round row_number rpad rtrim set_config sha256 split_part string_agg string_to_array substr sum to_char to_date to_json to_jsonb \
    to_timestamp to_tsvector trunc unnest upper";

/// The actions of `ALTER TABLE` that take at most a `SHARE UPDATE EXCLUSIVE` lock (PostgreSQL manual, "ALTER TABLE").
const NONBLOCKING_ACTIONS: [&str; 8] = [
    "cluster_on",
    "detach_concurrently",
    "detach_finalize",
    "reset_options",
    "set_options",
    "set_statistics",
    "set_without_cluster",
    "validate_constraint",
];

/// A column that a statement creates, or whose type it changes.
#[derive(Serialize)]
struct Column {
    line: usize,
    name: String,
    #[serde(rename = "type")]
    type_name: String,
    /// Whether the column has a default value other than NULL.
    has_default: bool,
    clauses: BTreeSet<String>,
}

/// The facts about one SQL statement of a migration. `docs/applications/standards.md` describes the serialized fields.
#[derive(Serialize)]
pub(super) struct Statement {
    line: usize,
    pub(super) kind: String,
    pub(super) table: String,
    objects: Vec<String>,
    actions: Vec<String>,
    pub(super) clauses: BTreeSet<String>,
    pub(super) keywords: BTreeSet<String>,
    columns: Vec<Column>,
    lints: Vec<String>,
    pub(super) is_opaque: bool,
    /// The objects that the statement creates.
    #[serde(skip)]
    pub(super) defined: Vec<ObjectName>,
    /// The objects that the statement changes.
    #[serde(skip)]
    pub(super) targets: Vec<ObjectName>,
    /// The other tables that the statement locks against writes, because they get a foreign key's triggers or a new
    /// partition.
    #[serde(skip)]
    pub(super) referenced: Vec<ObjectName>,
}

impl Statement {
    pub(super) fn new(node: &SyntaxNode, script: &Script) -> Self {
        let kind = kind_of(node);
        let defined = names(node, Usage::Definition);
        let targets = names(node, Usage::Reference);
        let referring = node.descendants().filter(|child| {
            matches!(
                child.kind(),
                SyntaxKind::REFERENCES_CONSTRAINT
                    | SyntaxKind::FOREIGN_KEY_CONSTRAINT
                    | SyntaxKind::PARTITION_OF
            )
        });

        Self {
            line: script.line(node),
            table: defined
                .iter()
                .chain(&targets)
                .next()
                .map_or("", ObjectName::short)
                .to_owned(),
            objects: targets.iter().map(|name| name.short().to_owned()).collect(),
            actions: if kind.starts_with("alter_") {
                node.children().filter_map(|child| action(&child)).collect()
            } else {
                Vec::new()
            },
            clauses: clauses(node),
            keywords: keywords(node),
            columns: node
                .descendants()
                .filter_map(|child| column(&child, script))
                .collect(),
            lints: script.lints(node),
            is_opaque: is_opaque(node, &kind)
                || targets.iter().any(|name| name.path.starts_with("pg_")),
            referenced: referring
                .flat_map(|child| names(&child, Usage::Reference))
                .collect(),
            kind,
            defined,
            targets,
        }
    }

    /// The types of the columns that the statement creates or changes, or the base type of a new domain.
    pub(super) fn column_types(&self) -> impl Iterator<Item = &str> {
        self.columns.iter().map(|column| column.type_name.as_str())
    }

    /// Whether the statement takes a lock on its targets that conflicts with writes (PostgreSQL manual, "Table-Level
    /// Locks").
    pub(super) fn locks_targets(&self) -> bool {
        let has_lint = |rule: &str| self.lints.iter().any(|lint| lint == rule);
        match self.kind.as_str() {
            "alter_table" => self
                .actions
                .iter()
                .any(|action| !NONBLOCKING_ACTIONS.contains(&action.as_str())),
            "alter_domain" => self.actions.iter().any(|action| {
                matches!(
                    action.as_str(),
                    "add_constraint" | "set_not_null" | "validate_constraint"
                )
            }),
            "alter_index" => self.clauses.contains("set_tablespace"),
            "create_index" | "drop_index" | "refresh" => !self.keywords.contains("concurrently"),
            "create_view" => self.clauses.contains("or_replace"),
            "reindex" => has_lint("require-concurrent-reindex"),
            "vacuum" => self.keywords.contains("full"),
            "alter_materialized_view"
            | "alter_policy"
            | "alter_rule"
            | "alter_sequence"
            | "alter_trigger"
            | "alter_view"
            | "cluster"
            | "create_policy"
            | "create_rule"
            | "create_trigger"
            | "drop_materialized_view"
            | "drop_owned"
            | "drop_policy"
            | "drop_rule"
            | "drop_table"
            | "drop_trigger"
            | "drop_view"
            | "lock"
            | "truncate" => true,
            kind => kind.starts_with("drop_") && self.keywords.contains("cascade"),
        }
    }
}

/// The action that a child node of an `ALTER` statement performs, such as `set_not_null`. Returns `None` for a node
/// that only names the altered object.
fn action(node: &SyntaxNode) -> Option<String> {
    let kind = kind_of(node);
    let last = node.last_child().map_or_default(|child| kind_of(&child));
    match kind.as_str() {
        "alter_column" => Some(last),
        "detach_partition" if last.starts_with("detach_") => Some(last),
        "aggregate" | "for_roles" | "if_exists" | "in_schemas" | "table_relation_name" => None,
        name if name.ends_with("_ref") || name.ends_with("_sig") => None,
        _ => Some(kind),
    }
}

fn column(node: &SyntaxNode, script: &Script) -> Option<Column> {
    let definition = match node.kind() {
        SyntaxKind::COLUMN
        | SyntaxKind::ADD_COLUMN
        | SyntaxKind::COMPOSITE_FIELD_DEF
        | SyntaxKind::CREATE_DOMAIN => node.clone(),
        SyntaxKind::SET_TYPE => node.parent()?,
        _ => return None,
    };
    let name = definition
        .children()
        .find(|child| child.kind() != SyntaxKind::IF_NOT_EXISTS)?;
    let data_type = node
        .children()
        .find(|child| kind_of(child).ends_with("_type"))?;

    let default = node
        .children()
        .find(|child| child.kind() == SyntaxKind::DEFAULT_CONSTRAINT);
    let default = default.and_then(|constraint| constraint.last_child());

    Some(Column {
        has_default: default.is_some_and(|value| {
            text(&value)
                .split(' ')
                .find(|word| !matches!(*word, "(" | "cast"))
                != Some("null")
        }),
        line: script.line(&definition),
        name: text(&name).to_lowercase(),
        type_name: text(&data_type).trim_start_matches("public.").to_owned(),
        clauses: clauses(node),
    })
}

/// Whether a SQL statement runs code that the standards cannot examine, such as a `DO` block, a procedure call or a
/// query that calls an unknown function. Its migration counts as only partly examined.
fn is_opaque(node: &SyntaxNode, kind: &str) -> bool {
    match kind {
        "call" | "do" | "execute" | "explain" => true,
        "copy" if clauses(node).contains("copy_program") => true,
        "create_materialized_view" | "create_table_as"
            if text(node)
                .trim_end_matches([';', ' '])
                .ends_with(" with no data") =>
        {
            false
        }
        "compound_select"
        | "copy"
        | "create_materialized_view"
        | "create_table_as"
        | "delete"
        | "insert"
        | "merge"
        | "paren_select"
        | "select"
        | "select_into"
        | "table"
        | "update"
        | "values" => node
            .descendants()
            .filter(|child| child.kind() == SyntaxKind::CALL_EXPR)
            .filter_map(|call| call.first_child())
            .any(|function| !is_known_function(&function)),
        _ => false,
    }
}

/// Whether a called function is known not to change data. Functions with their own syntax, such as `EXTRACT` and
/// `EXISTS`, are recognized by their node kind, and other functions by name.
fn is_known_function(function: &SyntaxNode) -> bool {
    let name = text(function);
    kind_of(function).ends_with("_fn") || KNOWN_FUNCTIONS.split(' ').any(|known| known == name)
}
