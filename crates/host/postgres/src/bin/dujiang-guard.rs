//! Standalone guard binary for this crate's tests. In production, `dujiang` provides the same two
//! subcommands.

use std::error::Error;
use std::path::Path;
use std::process::ExitCode;

use dujiang_postgres::guard;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let result = match args.as_slice() {
        ["guard", "--spec", spec] => guard::run(Path::new(spec)).map(drop),
        ["exec-postgres", "--spec", spec, "--guard", pid] => {
            let Ok(pid) = pid.parse() else {
                return ExitCode::from(2);
            };
            guard::exec(Path::new(spec), pid).map(|never| match never {})
        }
        _ => return ExitCode::from(2),
    };

    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            let reason = error
                .source()
                .map_or_default(|source| format!(": {source}"));
            eprintln!("{error}{reason}");
            ExitCode::FAILURE
        }
    }
}
