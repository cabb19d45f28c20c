//! Recognizes the argument in which a command gives a program to an interpreter, as in `python -c CODE`.
//!
//! No quoting of the shell protects a value there, because the interpreter parses the argument again.

/// What an interpreter does with its first argument that is not an option.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Operand {
    /// Runs that file, to which all further arguments belong.
    Script,
    /// Runs the argument as code, unless an option has supplied the code.
    Code,
    /// Connects to that database. Options may follow.
    Database,
}

/// The names of an interpreter, its options that take code, its other options that take a value, and its operand.
type Interpreter = (&'static str, &'static str, &'static str, Operand);

const INTERPRETERS: [Interpreter; 9] = [
    ("python pypy", "-c", "-W -X", Operand::Script),
    (
        "node nodejs bun",
        "-e -p --eval --print",
        "-r --require --import",
        Operand::Script,
    ),
    (
        "perl ruby lua groovy Rscript",
        "-e -E",
        "-I -r",
        Operand::Script,
    ),
    ("php", "-r", "-d -c", Operand::Script),
    ("awk gawk mawk", "-e", "-v -F", Operand::Code),
    ("sed", "-e --expression", "", Operand::Code),
    ("psql", "-c --command", "", Operand::Database),
    ("mysql mariadb", "-e --execute", "", Operand::Database),
    ("mongosh", "--eval", "", Operand::Database),
];

fn lists(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|listed| listed == word)
}

/// The interpreter that a word such as `/usr/bin/python3.11` names.
fn interpreter(word: &str) -> Option<Interpreter> {
    let name = word.rsplit('/').next()?;
    let name = name.trim_end_matches(|symbol: char| symbol.is_ascii_digit() || symbol == '.');
    INTERPRETERS
        .into_iter()
        .find(|(names, ..)| lists(names, name))
}

/// Whether the last of a command's `words` is code for an interpreter. The last word may be incomplete.
pub(crate) fn ends_in_code(words: &[impl AsRef<str>]) -> bool {
    let mut rest = words.iter().map(AsRef::as_ref);
    let Some((_, code_options, value_options, operand)) = rest.find_map(interpreter) else {
        return false;
    };

    // Short options can be joined, as in `python -uc`.
    let takes_code = |word: &str| {
        let is_joined = word.starts_with('-') && !word.starts_with("--") && word.len() <= 4;
        let last = word.chars().next_back().unwrap_or_default();
        lists(code_options, word) || (is_joined && lists(code_options, &format!("-{last}")))
    };

    let mut previous = "";
    let mut has_program = false;
    let mut is_code = false;
    for word in rest {
        if takes_code(previous) {
            is_code = true;
        } else if lists(value_options, previous) {
            is_code = false;
        } else if word.starts_with('-') {
            is_code = code_options
                .split(' ')
                .any(|option| word.starts_with(option));
        } else if operand == Operand::Script {
            return false;
        } else {
            is_code = operand == Operand::Code && !has_program && previous != "-f";
        }

        has_program |= is_code || previous == "-f";
        previous = word;
    }

    is_code
}

/// Whether the command `words` runs its standard input as code, as `psql` and `python -` do.
pub(crate) fn runs_input(words: &[&str]) -> bool {
    let Some((program, args)) = words.split_first() else {
        return false;
    };

    interpreter(program).is_some_and(|(.., operand)| match operand {
        Operand::Script => args.iter().all(|arg| arg.starts_with('-')),
        Operand::Code => false,
        Operand::Database => true,
    })
}
