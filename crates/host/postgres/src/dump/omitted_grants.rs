//! Collects what a dump grants to roles that the application does not declare, to find the roles that the source restricted.
//!
//! A role is unrestricted if it may read every table and writes none, or if it may read and write every table. Any other
//! role may have been the application's, which was kept from a secret table or from changing an audit trail.

use std::collections::BTreeMap;

/// The most pairs of a role and a table that are remembered. A forgotten privilege can only cause a refusal.
const ENTRIES_MAX: usize = 200_000;
/// The longest qualified name, in which every character is a doubled quote.
const NAME_BYTES_MAX: usize = 257;
const READ: u8 = 1;
const ALL: u8 = 15;
const OWNS: u8 = 16;

#[derive(Default)]
struct Role {
    /// The privileges on each table, as bits of [`ALL`] and [`OWNS`].
    tables: BTreeMap<String, u8>,
    /// All privileges that the role has by a grant, on any table or column.
    granted: u8,
}

#[derive(Default)]
pub(super) struct OmittedGrants {
    roles: BTreeMap<String, Role>,
    entries: usize,
}

fn privilege_bits(privilege: &str) -> u8 {
    match privilege {
        "SELECT" => READ,
        "INSERT" => 2,
        "UPDATE" => 4,
        "DELETE" => 8,
        "ALL" => ALL,
        _ => 0,
    }
}

/// The bits of a list such as `SELECT,INSERT`.
pub(super) fn bits_of(privileges: &str) -> u8 {
    let each = privileges.split(',').map(privilege_bits);
    each.fold(0, |all, bits| all | bits)
}

/// Whether a role is restricted, if it was `granted` these privileges on any table or column, and has those in
/// `everywhere` on every table.
pub(super) fn is_restricted(granted: u8, everywhere: u8) -> bool {
    let needed = if granted <= READ { granted } else { ALL };
    everywhere & needed != needed
}

impl OmittedGrants {
    /// Whether `statement` changes the privileges of `role` on a table that the role owns.
    pub(super) fn concerns_own_table(&self, statement: &str, role: &str) -> bool {
        let table = statement.split_once(" ON TABLE ").and_then(|(_, rest)| {
            let rest = rest.strip_suffix(';')?.strip_suffix(role)?;
            rest.strip_suffix(" TO ").or(rest.strip_suffix(" FROM "))
        });
        let bits = table.and_then(|table| self.roles.get(role)?.tables.get(table));
        bits.is_some_and(|bits| bits & OWNS != 0)
    }

    /// Records a `statement` that gives `role` privileges or the ownership of an object.
    pub(super) fn record(&mut self, statement: &str, role: &str) {
        let grant = statement
            .strip_prefix("GRANT ")
            .and_then(|rest| rest.split_once(" ON TABLE "));
        let (table, granted, whole) = if let Some((privileges, rest)) = grant {
            // A privilege on a column, such as `SELECT(name)`, gives nothing on the whole table.
            let granted = privileges
                .split(',')
                .filter_map(|privilege| privilege.split('(').next());
            (
                rest.rsplit_once(" TO "),
                granted.map(privilege_bits).fold(0, |all, bits| all | bits),
                bits_of(privileges),
            )
        } else if let Some(rest) = statement.strip_prefix("ALTER TABLE ") {
            (rest.rsplit_once(" OWNER TO "), 0, ALL | OWNS)
        } else {
            return;
        };

        let Some((table, _)) = table else { return };
        let is_too_long = table.len().max(role.len()) > NAME_BYTES_MAX;
        if is_too_long || table.starts_with("pg_catalog.") || self.entries >= ENTRIES_MAX {
            return;
        }

        self.entries += 1;
        let role = self.roles.entry(role.to_owned()).or_default();
        role.granted |= granted;
        *role.tables.entry(table.to_owned()).or_default() |= whole;
    }

    /// The roles that were restricted in a database with these `tables`.
    pub(super) fn restricted_roles(&self, tables: &[String]) -> Vec<String> {
        let restricted = self.roles.iter().filter(|(_, role)| {
            let bits = |table| role.tables.get(table).copied().unwrap_or_default();
            let everywhere = tables.iter().map(bits).fold(ALL, |all, bits| all & bits);
            is_restricted(role.granted, everywhere)
        });
        restricted.map(|(name, _)| name.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_roles_that_may_use_only_a_part() {
        let mut grants = OmittedGrants::default();
        for (role, on_a, on_b) in [
            ("reporter", "SELECT", "SELECT"),
            ("writer", "ALL", "SELECT,INSERT,DELETE,UPDATE"),
            ("appender", "ALL", "SELECT,INSERT"),
            ("narrow", "SELECT", "SELECT(name),UPDATE(name)"),
            ("partial", "SELECT", "TRIGGER"),
        ] {
            grants.record(&format!("GRANT {on_a} ON TABLE s.a TO {role};"), role);
            grants.record(&format!("GRANT {on_b} ON TABLE s.b TO {role};"), role);
        }
        grants.record("ALTER TABLE s.a OWNER TO owner;", "owner");
        grants.record("ALTER TABLE s.b OWNER TO partner;", "partner");
        grants.record("GRANT ALL ON TABLE s.a TO partner;", "partner");

        let tables = ["s.a", "s.b"].map(str::to_owned);
        assert_eq!(
            grants.restricted_roles(&tables),
            ["appender", "narrow", "partial"]
        );
    }
}
