//! Pipes `pg_dump` of a server outside the platform into a unit.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use dujiang_service::files;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use tokio::net::unix::pipe::{OpenOptions, Receiver, Sender};

use super::Dump;
use super::load::restore_from;
use super::reader::DumpReader;
use super::statements::StatementFilter;
use crate::error::{PostgresError, file_error};
use crate::sql::Session;

const PRLIMIT: &str = "/usr/bin/prlimit";
/// The `prlimit` options for running `pg_dump` against an untrusted server: at most 1 GiB of memory, and no disk space.
const LIMITS: [&str; 3] = ["--as=1073741824", "--fsize=0", "--core=0"];

/// Creates a named pipe. The receiver sees no end of file before the sender is dropped.
fn create_pipe(path: &Path) -> io::Result<(Receiver, Sender)> {
    files::remove_file(path)?;
    mkfifo(path, Mode::S_IRUSR | Mode::S_IWUSR)?;

    let receiver = OpenOptions::new().open_receiver(path)?;
    Ok((receiver, OpenOptions::new().open_sender(path)?))
}

impl Dump<'_> {
    /// Loads the schema and the rows of an exported snapshot, in the transaction of [`Self::begin_replacement`], through a named
    /// pipe that it creates at `pipe`. Returns warnings.
    pub(crate) async fn load_snapshot(
        self,
        session: &Session,
        connection: &str,
        snapshot: &str,
        pipe: &Path,
        extension_versions: BTreeMap<String, String>,
    ) -> Result<Vec<String>, PostgresError> {
        let installation = &self.replica.settings.installation;
        let (receiver, sender) = create_pipe(pipe).map_err(file_error("create", pipe))?;
        installation.chown(pipe)?;

        let mut args = LIMITS.map(str::to_owned).to_vec();
        args.push(installation.path("pg_dump").display().to_string());
        args.push(format!("--snapshot={snapshot}"));
        let dump = async {
            let result = self.run_pg_dump(PRLIMIT, args, connection, pipe).await;
            drop(sender);
            result
        };

        // The comparison refreshes the views, with the application's settings.
        let mut filter = StatementFilter::new(session).await?;
        filter.omits_refreshes = true;
        filter.extension_versions = extension_versions;
        let mut reader = DumpReader::new(Box::new(receiver));
        let load = restore_from(session, &mut reader, &mut filter);

        tokio::try_join!(Box::pin(dump), Box::pin(load))?;
        Ok(filter.warnings())
    }
}
