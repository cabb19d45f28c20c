//! `dujiang guard` and `dujiang exec-postgres`: the two process stages between an agent and PostgreSQL.
//!
//! The parent-death signal requires a single-threaded process, so these are dispatched before the argument
//! parser, the async runtime and logging are initialized.

use std::error::Error;
use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use dujiang_postgres::guard;

/// Runs `dujiang guard` or `dujiang exec-postgres` if the command line `args` names one of them, and returns the exit
/// code. Returns `None` for any other command.
pub fn run(args: &[OsString]) -> Option<ExitCode> {
    let words: Vec<&str> = args.iter().take(2).filter_map(|arg| arg.to_str()).collect();
    let stage = *words.get(1)?;
    if !matches!(stage, "guard" | "exec-postgres") {
        return None;
    }

    let rest: Vec<&str> = args.iter().skip(2).filter_map(|arg| arg.to_str()).collect();
    let result = match (stage, rest.as_slice()) {
        ("guard", ["--spec", spec]) => guard::run(Path::new(spec)).map(drop),
        ("exec-postgres", ["--spec", spec, "--guard", pid]) => {
            let Ok(pid) = pid.parse() else {
                return Some(usage_error());
            };
            guard::exec(Path::new(spec), pid).map(|never| match never {})
        }
        _ => return Some(usage_error()),
    };

    Some(match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let cause = error
                .source()
                .map_or_default(|source| format!(": {source}"));
            eprintln!("error: {error}{cause}");
            ExitCode::FAILURE
        }
    })
}

fn usage_error() -> ExitCode {
    eprintln!("error: this command is internal to the agent");
    ExitCode::from(2)
}
