//! Keeps the rows of the unlogged tables that version 0.2 has left in a stopped platform.
//!
//! An agent starts every replica as a standby, and PostgreSQL empties unlogged tables in any recovery. Before the agents
//! start, `dujiang up` therefore makes those tables logged, in single-user mode. To the unit, that change is the last
//! transaction of its primary, and the standbys receive the change after the start.

use std::fs;
use std::io::{self, Seek as _, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::Command;

use dujiang_local::DataDir;
use dujiang_types::Failure;

const MAKE_LOGGED: &str = include_str!("unlogged_tables.sql");
/// A statement that prints each of the application's databases after the word `database`.
const LIST_DATABASES: &str = "COPY (SELECT 'database ' || datname FROM pg_catalog.pg_database
    WHERE NOT datistemplate AND datname <> 'postgres') TO STDOUT";

/// Makes the unlogged tables of each stopped primary in `data` logged.
pub(super) fn keep_rows(data: &DataDir) -> Result<(), Failure> {
    for replica in data.replica_dirs() {
        let pgdata = replica.join("pgdata");
        make_logged(&pgdata).map_err(|error| {
            Failure::because(format!("cannot keep the rows of the unlogged tables in {}", pgdata.display()), &error)
                .hint("remove the cause; or, to give up those rows, start and stop the platform once with version 0.2")
        })?;
    }
    Ok(())
}

fn make_logged(pgdata: &Path) -> io::Result<()> {
    // A standby has no such rows. Neither has a server that has crashed, and a server that still runs keeps its rows.
    let is_stopped_primary = ["standby.signal", "postmaster.pid"]
        .iter()
        .all(|name| !pgdata.join(name).exists());
    if !is_stopped_primary
        || !pgdata.join("postmaster.opts").exists()
        || !has_unlogged_relation(pgdata)?
    {
        return Ok(());
    }

    let listed = single_user(pgdata, "postgres", LIST_DATABASES)?;
    for (_, database) in listed
        .lines()
        .filter_map(|line| line.split_once("database "))
    {
        single_user(pgdata, database, MAKE_LOGGED)?;
    }
    Ok(())
}

/// Whether a relation has an initialization fork, which only an unlogged relation has.
fn has_unlogged_relation(pgdata: &Path) -> io::Result<bool> {
    for database in fs::read_dir(pgdata.join("base"))? {
        for file in fs::read_dir(database?.path())? {
            if file?.file_name().as_encoded_bytes().ends_with(b"_init") {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

/// Runs `sql` with the program and the settings of the server's last start, and returns the output.
fn single_user(pgdata: &Path, database: &str, sql: &str) -> io::Result<String> {
    // PostgreSQL writes its command line as `PROGRAM "ARGUMENT" "ARGUMENT"`, without escapes.
    let command_line = fs::read_to_string(pgdata.join("postmaster.opts"))?;
    let (program, arguments) = command_line
        .trim_end()
        .split_once(" \"")
        .ok_or(io::ErrorKind::InvalidData)?;
    let owner = fs::metadata(pgdata)?;

    let mut input = tempfile::tempfile()?;
    input.write_all(sql.as_bytes())?;
    input.rewind()?;

    let output = Command::new(program)
        .args(["--single", "-j"])
        .args(arguments.trim_end_matches('"').split("\" \""))
        // The last value counts, and the directory may have been copied since that start.
        .arg("-D")
        .arg(std::path::absolute(pgdata)?)
        .args([
            "-c",
            "exit_on_error=on",
            "-c",
            "synchronous_commit=local",
            database,
        ])
        .current_dir("/")
        .uid(owner.uid())
        .gid(owner.gid())
        .stdin(input)
        .output()?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }

    let log = String::from_utf8_lossy(&output.stderr);
    let cause = log
        .lines()
        .find(|line| line.contains("FATAL") || line.contains("PANIC"));
    Err(io::Error::other(cause.unwrap_or(log.trim()).to_owned()))
}

#[cfg(test)]
mod tests {
    use dujiang_postgres::Installation;

    use super::*;

    #[test]
    #[ignore = "extended: starts PostgreSQL"]
    fn makes_tables_logged_whose_foreign_keys_form_a_cycle() {
        let dir = tempfile::tempdir().unwrap();
        let postgres = Installation::find().unwrap();
        postgres.chown(dir.path()).unwrap();
        let owner = fs::metadata(dir.path()).unwrap();

        let pgdata = dir.path().join("pgdata");
        let mut initdb = Command::new(postgres.path("initdb"));
        initdb.arg("--no-sync").arg(&pgdata).current_dir("/");
        let created = initdb.uid(owner.uid()).gid(owner.gid()).output().unwrap();
        assert!(created.status.success(), "{created:?}");
        let command_line = format!(
            "{} \"-c\" \"fsync=off\"\n",
            postgres.path("postgres").display()
        );
        fs::write(pgdata.join("postmaster.opts"), command_line).unwrap();

        single_user(&pgdata, "postgres", "CREATE DATABASE shop").unwrap();
        let tables = "CREATE ROLE shop; CREATE SCHEMA AUTHORIZATION shop; SET ROLE shop;
            CREATE UNLOGGED TABLE carts (id serial PRIMARY KEY, item int); CREATE UNLOGGED SEQUENCE tickets;
            CREATE UNLOGGED TABLE items (id int PRIMARY KEY, cart int REFERENCES carts);
            ALTER TABLE carts ADD FOREIGN KEY (item) REFERENCES items; INSERT INTO carts DEFAULT VALUES";
        single_user(&pgdata, "shop", tables).unwrap();
        assert!(has_unlogged_relation(&pgdata).unwrap());

        make_logged(&pgdata).unwrap();
        assert!(!has_unlogged_relation(&pgdata).unwrap());
        let count = "COPY (SELECT format('%s row, %s keys', count(*), (SELECT count(*) FROM pg_constraint WHERE contype = 'f'))
            FROM shop.carts) TO STDOUT";
        let counted = single_user(&pgdata, "shop", count).unwrap();
        assert!(counted.contains("1 row, 2 keys"), "{counted}");
    }
}
