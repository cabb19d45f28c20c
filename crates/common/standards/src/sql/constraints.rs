//! Tracks the constraints of tables from one migration to the next.
//!
//! A statement can depend on a constraint that it does not define. `DROP CONSTRAINT c` may remove a table's key, and
//! `SET NOT NULL` scans the table unless a validated `CHECK (column IS NOT NULL)` exists (PostgreSQL manual, "ALTER
//! TABLE"). Only the earlier migrations show which case applies.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;
use squawk_syntax::{SyntaxKind, SyntaxNode};

use super::statement::Statement;
use super::syntax::text;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
enum ConstraintType {
    Check,
    Exclusion,
    ForeignKey,
    PrimaryKey,
    Unique,
    Unknown,
}

/// The suffixes of the constraint names that PostgreSQL generates, with the type that each suggests. `_key` is omitted,
/// because people also use that suffix for primary keys.
const DEFAULT_SUFFIXES: [(&str, ConstraintType); 4] = [
    ("_check", ConstraintType::Check),
    ("_excl", ConstraintType::Exclusion),
    ("_fkey", ConstraintType::ForeignKey),
    ("_pkey", ConstraintType::PrimaryKey),
];

#[derive(Debug)]
struct Constraint {
    /// The constraint's name. Empty if PostgreSQL generates a name that this module does not predict.
    name: String,
    kind: ConstraintType,
    /// The columns of a primary key or a unique constraint, or the column of a `CHECK (column IS NOT NULL)`.
    columns: Vec<String>,
    is_validated: bool,
}

#[derive(Serialize)]
struct DroppedConstraint {
    name: String,
    #[serde(rename = "type")]
    kind: ConstraintType,
    /// True if the statement that drops this constraint also adds a replacement: a constraint of the same type, or of
    /// the same name if the type is unknown.
    is_replaced: bool,
    /// Whether the dropped constraint could be the primary key, because neither its type nor the table's primary key is
    /// known.
    may_be_key: bool,
}

/// The facts about a statement that depend on the constraints that existed before it; see
/// `docs/applications/standards.md`.
#[derive(Default, Serialize)]
pub(super) struct ConstraintFacts {
    dropped_constraints: Vec<DroppedConstraint>,
    unproven_not_null: Vec<String>,
    constrained_domains: Vec<String>,
}

/// The constraints that the migrations of one database have created so far, by table and by domain.
#[derive(Debug, Default)]
pub(crate) struct Constraints {
    tables: BTreeMap<String, Vec<Constraint>>,
    /// The domains that have had a constraint, and the domains over such a domain.
    domains: BTreeSet<String>,
}

impl Constraints {
    /// Updates the tracked table constraints with the next SQL statement of a migration. Returns what rules need to
    /// know about it: the constraints that it drops, and the columns that it sets `NOT NULL` without a validated check,
    /// which forces a table scan.
    pub(super) fn run(&mut self, statement: &Statement, node: &SyntaxNode) -> ConstraintFacts {
        match statement.kind.as_str() {
            "alter_table" => {
                return ConstraintFacts {
                    constrained_domains: self.constrained_types(statement),
                    ..self.alter(statement, node)
                };
            }
            "alter_domain" | "create_domain" => self.track_domain(statement, node),
            "drop_domain" => {
                for name in &statement.targets {
                    self.domains.remove(name.short());
                }
            }
            "create_table" if !statement.clauses.contains("if_not_exists") => {
                self.tables
                    .insert(statement.table.clone(), defined(node, &statement.table));
            }
            "drop_table" => {
                for name in &statement.targets {
                    self.tables.remove(name.short());
                }
            }
            "drop_schema" | "rollback" => self.tables.clear(),
            _ => {}
        }

        ConstraintFacts::default()
    }

    /// The types of the statement's columns that are domains with a constraint.
    fn constrained_types(&self, statement: &Statement) -> Vec<String> {
        let types = statement.column_types();
        types
            .filter(|name| self.domains.contains(*name))
            .map(str::to_owned)
            .collect()
    }

    fn track_domain(&mut self, statement: &Statement, node: &SyntaxNode) {
        let name = &statement.table;
        let has_constraint = ["check_constraint", "not_null_constraint", "set_not_null"]
            .iter()
            .any(|clause| statement.clauses.contains(*clause));
        if has_constraint || !self.constrained_types(statement).is_empty() {
            self.domains.insert(name.clone());
        }

        let sql = text(node);
        let (schema, own_name) = name.split_at(name.rfind('.').map_or(0, |dot| dot + 1));
        let words: Vec<&str> = sql.trim_end_matches([';', ' ']).split(' ').collect();
        let new_name = match words[..] {
            [.., "rename", "to", new] => format!("{schema}{new}"),
            [.., "set", "schema", "public"] => own_name.to_owned(),
            [.., "set", "schema", new] => format!("{new}.{own_name}"),
            _ => return,
        };
        if self.domains.remove(name) {
            self.domains.insert(new_name);
        }
    }

    fn alter(&mut self, statement: &Statement, node: &SyntaxNode) -> ConstraintFacts {
        let mut table = statement.table.clone();
        let mut constraints = self.tables.remove(&table).unwrap_or_default();
        let added = defined(node, &table);
        let mut facts = ConstraintFacts::default();

        // PostgreSQL drops first, whatever the order of the actions.
        for action in node.children() {
            let dropped = drop_constraints(&action, &mut constraints, &added);
            facts.dropped_constraints.extend(dropped);
        }
        for action in node.children() {
            if child(&action, SyntaxKind::SET_NOT_NULL).is_some() {
                let column = name_in(&action, SyntaxKind::COLUMN_NAME_REF);
                if !constraints
                    .iter()
                    .any(|known| known.proves_not_null(&column))
                {
                    facts.unproven_not_null.push(column);
                }
            }
        }

        constraints.extend(added);
        for action in node.children() {
            update(&action, &mut constraints);
            if action.kind() == SyntaxKind::TABLE_RENAME_TO {
                let schema = table.trim_end_matches(|character| character != '.');
                table = format!("{schema}{}", name_in(&action, SyntaxKind::TABLE_NAME));
            }
        }

        if !statement.clauses.contains("set_schema") {
            self.tables.insert(table, constraints);
        }
        facts
    }
}

impl Constraint {
    fn proves_not_null(&self, column: &str) -> bool {
        self.kind == ConstraintType::Check && self.is_validated && self.columns == [column]
    }

    /// Reads the constraint that `node`, a node of a migration's SQL syntax tree, defines on `table`. Returns `None`
    /// unless the node is a check, primary key, unique, exclusion or foreign key constraint.
    fn of(node: &SyntaxNode, table: &str) -> Option<Self> {
        let (kind, columns, suffix) = match node.kind() {
            SyntaxKind::CHECK_CONSTRAINT => (
                ConstraintType::Check,
                not_null_column(node).into_iter().collect(),
                "check",
            ),
            SyntaxKind::PRIMARY_KEY_CONSTRAINT => {
                (ConstraintType::PrimaryKey, key_columns(node), "pkey")
            }
            SyntaxKind::UNIQUE_CONSTRAINT => (ConstraintType::Unique, key_columns(node), "key"),
            SyntaxKind::EXCLUDE_CONSTRAINT => (ConstraintType::Exclusion, Vec::new(), ""),
            SyntaxKind::FOREIGN_KEY_CONSTRAINT | SyntaxKind::REFERENCES_CONSTRAINT => {
                (ConstraintType::ForeignKey, Vec::new(), "")
            }
            _ => return None,
        };

        // A constraint without a name takes the name of its index, or one that PostgreSQL derives.
        let stated = child(node, SyntaxKind::CONSTRAINT_NAME_CLAUSE)
            .or_else(|| child(node, SyntaxKind::USING_INDEX_NAME));
        let table = table.rsplit('.').next().unwrap_or(table);
        let name = match stated.and_then(|clause| clause.last_child()) {
            Some(name) => text(&name),
            None if kind == ConstraintType::PrimaryKey => format!("{table}_{suffix}"),
            None if columns.is_empty() => String::new(),
            None => format!("{table}_{}_{suffix}", columns.join("_")),
        };

        Some(Self {
            name,
            kind,
            columns,
            is_validated: child(node, SyntaxKind::NOT_VALID).is_none(),
        })
    }
}

fn child(node: &SyntaxNode, kind: SyntaxKind) -> Option<SyntaxNode> {
    node.children().find(|child| child.kind() == kind)
}

/// The text of the node's first child of this kind, or an empty text.
fn name_in(node: &SyntaxNode, kind: SyntaxKind) -> String {
    child(node, kind).map_or_default(|name| text(&name))
}

/// The constraints that a statement certainly creates. `ADD COLUMN IF NOT EXISTS` may create none.
fn defined(statement: &SyntaxNode, table: &str) -> Vec<Constraint> {
    statement
        .children()
        .filter(|part| child(part, SyntaxKind::IF_NOT_EXISTS).is_none())
        .flat_map(|part| part.descendants())
        .filter_map(|node| Constraint::of(&node, table))
        .collect()
}

/// The columns that a key lists, or else the column in whose definition the key stands.
fn key_columns(key: &SyntaxNode) -> Vec<String> {
    let list = key
        .descendants()
        .find(|node| node.kind() == SyntaxKind::CONSTRAINT_COLUMN_REF_LIST);
    if let Some(list) = list {
        return list.children().map(|column| text(&column)).collect();
    }

    let column = key
        .parent()
        .and_then(|parent| child(&parent, SyntaxKind::COLUMN_NAME));
    column.iter().map(text).collect()
}

/// If a `CHECK` constraint says only `column IS NOT NULL`, and also holds for the table's partitions, returns that
/// column. Returns `None` for any other check.
fn not_null_column(check: &SyntaxNode) -> Option<String> {
    let sql = text(check);
    let words: Vec<&str> = sql
        .split(' ')
        .skip_while(|word| *word != "(")
        .filter(|word| !matches!(*word, "(" | ")"))
        .collect();

    match words[..] {
        [column, "is", "not", "null"] | [column, "is", "not", "null", "not", "valid"] => {
            Some(column.to_owned())
        }
        _ => None,
    }
}

/// Removes from `constraints` the constraints that one action of `ALTER TABLE` drops, and describes the dropped
/// constraint. For `DROP COLUMN`, a result is returned only if the primary key is dropped with the column.
fn drop_constraints(
    action: &SyntaxNode,
    constraints: &mut Vec<Constraint>,
    added: &[Constraint],
) -> Option<DroppedConstraint> {
    let is_key = |known: &Constraint| known.kind == ConstraintType::PrimaryKey;
    let is_key_known = constraints.iter().any(is_key);

    let (name, kind) = match action.kind() {
        SyntaxKind::DROP_COLUMN => {
            let column = name_in(action, SyntaxKind::COLUMN_NAME_REF);
            let dropped: Vec<Constraint> = constraints
                .extract_if(.., |known| known.columns.contains(&column))
                .collect();
            (
                dropped.into_iter().find(is_key)?.name,
                ConstraintType::PrimaryKey,
            )
        }
        SyntaxKind::DROP_CONSTRAINT => {
            let name = name_in(action, SyntaxKind::CONSTRAINT_NAME_REF);
            let recorded = constraints
                .extract_if(.., |known| known.name == name)
                .last();
            let guessed = DEFAULT_SUFFIXES
                .into_iter()
                .find(|(suffix, _)| name.ends_with(suffix));
            let kind = recorded
                .map(|known| known.kind)
                .or(guessed.map(|(_, kind)| kind));
            (name, kind.unwrap_or(ConstraintType::Unknown))
        }
        _ => return None,
    };

    let is_unknown = kind == ConstraintType::Unknown;
    Some(DroppedConstraint {
        is_replaced: added
            .iter()
            .any(|new| new.kind == kind || (is_unknown && new.name == name)),
        may_be_key: is_unknown && !is_key_known,
        name,
        kind,
    })
}

/// Updates a table's tracked `constraints` for an action of `ALTER TABLE` that validates a constraint, or renames a
/// constraint or a column. Other actions change nothing.
fn update(action: &SyntaxNode, constraints: &mut [Constraint]) {
    let name = name_in(action, SyntaxKind::CONSTRAINT_NAME_REF);
    let old_column = name_in(action, SyntaxKind::COLUMN_NAME_REF);

    for known in constraints {
        match action.kind() {
            SyntaxKind::VALIDATE_CONSTRAINT if known.name == name => known.is_validated = true,
            SyntaxKind::RENAME_CONSTRAINT if known.name == name => {
                known.name = name_in(action, SyntaxKind::CONSTRAINT_NAME);
            }
            SyntaxKind::RENAME_COLUMN => {
                for column in known
                    .columns
                    .iter_mut()
                    .filter(|column| **column == old_column)
                {
                    *column = name_in(action, SyntaxKind::COLUMN_NAME);
                }
            }
            _ => {}
        }
    }
}
