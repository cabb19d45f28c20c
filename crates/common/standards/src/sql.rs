//! Parses a PostgreSQL migration into the facts about its statements.

use std::collections::BTreeSet;

use dujiang_api::migration::{Migration, SQL_BYTES_MAX};
use dujiang_service::isolated;
use dujiang_yaml::line_at;
use serde_json::{Value, json};
use squawk_syntax::{SourceFile, SyntaxKind, SyntaxNode, SyntaxToken};

use crate::input_error::InputError;

fn kind_name(kind: SyntaxKind) -> String {
    format!("{kind:?}").to_lowercase()
}

fn tokens(node: &SyntaxNode) -> impl Iterator<Item = SyntaxToken> {
    let all = node
        .descendants_with_tokens()
        .filter_map(|element| element.as_token().cloned());
    all.filter(|token| !matches!(token.kind(), SyntaxKind::WHITESPACE | SyntaxKind::COMMENT))
}

/// The kinds of a node's descendants, such as `add_column` or `where_clause`.
fn clauses(node: &SyntaxNode) -> BTreeSet<String> {
    node.descendants()
        .map(|child| kind_name(child.kind()))
        .collect()
}

/// A name or a type in lower case, without quotes, comments or the default schemas.
fn text(node: &SyntaxNode) -> String {
    let words: Vec<String> = tokens(node)
        .map(|token| token.text().trim_matches('"').to_lowercase())
        .collect();
    words
        .join(" ")
        .replace(" . ", ".")
        .trim_start_matches("public.")
        .trim_start_matches("pg_catalog.")
        .to_owned()
}

fn child(node: &SyntaxNode, is_wanted: impl Fn(&str) -> bool) -> Option<SyntaxNode> {
    node.children()
        .find(|child| is_wanted(&kind_name(child.kind())))
}

/// The first object that a statement names, apart from an index or a trigger that it creates.
fn target(statement: &SyntaxNode) -> Option<String> {
    let holder = child(statement, |kind| {
        matches!(kind, "path" | "relation_name" | "table_list" | "on_table")
    })?;
    holder
        .descendants()
        .find(|child| child.kind() == SyntaxKind::PATH)
        .map(|path| text(&path))
}

fn columns(statement: &SyntaxNode, line: impl Fn(&SyntaxNode) -> usize) -> Vec<Value> {
    let column = |node: SyntaxNode| {
        let name = child(&node, |kind| kind == "name")?;
        let kind = child(&node, |kind| kind.ends_with("_type"))?;
        Some(
            json!({"line": line(&node), "name": text(&name), "type": text(&kind), "clauses": clauses(&node)}),
        )
    };
    statement
        .descendants()
        .filter(|child| matches!(child.kind(), SyntaxKind::COLUMN | SyntaxKind::ADD_COLUMN))
        .filter_map(column)
        .collect()
}

fn is_positive(setting: &SyntaxNode) -> bool {
    tokens(setting).last().is_some_and(|value| {
        value
            .text()
            .contains(|character: char| ('1'..='9').contains(&character))
    })
}

/// One object for each statement; `docs/reference/standards.md` lists its fields.
pub(crate) fn statements(migration: &Migration) -> Result<Vec<Value>, InputError> {
    if migration.sql.len() > SQL_BYTES_MAX {
        return Err((None, format!("the migration exceeds {SQL_BYTES_MAX} bytes")));
    }
    isolated(|| parse(migration)).unwrap_or_else(|| Err((None, "the SQL parser failed".to_owned())))
}

fn parse(migration: &Migration) -> Result<Vec<Value>, InputError> {
    let sql = &migration.sql;
    let parsed = SourceFile::parse(&migration.sql);
    if let Some(error) = parsed.errors().first() {
        return Err((
            Some(line_at(sql, error.range().start().into())),
            format!("invalid SQL: {}", error.message()),
        ));
    }

    let line_starts: Vec<usize> = sql.match_indices('\n').map(|(index, _)| index).collect();
    let line = |node: &SyntaxNode| {
        let offset = tokens(node)
            .next()
            .map_or(0, |token| usize::from(token.text_range().start()));
        line_starts.partition_point(|start| *start < offset) + 1
    };
    let mut in_transaction = migration.is_transactional();
    let mut has_lock_timeout = false;
    let mut new_tables = BTreeSet::new();
    let mut statements = Vec::new();

    for node in parsed.syntax_node().children() {
        let kind = kind_name(node.kind());
        let table = target(&node).unwrap_or_default();
        let clauses = clauses(&node);
        let keywords: BTreeSet<String> = tokens(&node)
            .filter_map(|token| {
                kind_name(token.kind())
                    .strip_suffix("_kw")
                    .map(str::to_owned)
            })
            .collect();
        statements.push(json!({"line": line(&node), "kind": kind, "table": table, "is_new_table": new_tables.contains(&table),
            "in_transaction": in_transaction, "has_lock_timeout": has_lock_timeout, "clauses": clauses, "keywords": keywords,
            "columns": columns(&node, line)}));

        match kind.as_str() {
            "create_table" | "create_table_as"
                if in_transaction && !clauses.contains("if_not_exists") =>
            {
                new_tables.insert(table);
            }
            "set" if table == "lock_timeout" => {
                has_lock_timeout =
                    is_positive(&node) && (in_transaction || !keywords.contains("local"));
            }
            "reset" if keywords.contains("all") || text(&node).contains("lock_timeout") => {
                has_lock_timeout = false;
            }
            "begin" => in_transaction = true,
            "commit" | "rollback" => {
                in_transaction = false;
                has_lock_timeout = false;
                new_tables = BTreeSet::new();
            }
            _ => {}
        }
    }

    Ok(statements)
}
