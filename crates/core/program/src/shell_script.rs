//! Passes a variable's value to a shell command as data, so that the value cannot run as code. The module parses just
//! enough of the command's quoting for that purpose (POSIX.1-2024, Shell Command Language, 2.2).
//!
//! A shell does not parse the result of a parameter expansion. `node s.js $(PW)` therefore becomes `node s.js
//! "${DUJIANG_VALUE_0}"`, and the value travels in the environment. If [`QuoteTracker`] misjudges a script, the program
//! gets a wrong argument, but the value still does not run.

use crate::inline_code::{ends_in_code, runs_input};

const SHELLS: [&str; 7] = ["ash", "bash", "dash", "ksh", "mksh", "sh", "zsh"];
/// Commands that parse their arguments as shell code or as arithmetic.
const EVALUATORS: [&str; 9] = [
    "alias", "declare", "eval", "flock", "let", "ssh", "su", "trap", "typeset",
];
/// Backquotes, here-documents, `$'...'` and arithmetic, which have quoting rules of their own.
const SPECIAL_SYNTAX: [&str; 6] = ["`", "<<", "$'", "((", "[[", "$["];

fn program_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// The index in `args` of the script that a shell runs, as in `sh -c SCRIPT` or `tini -- bash -eo pipefail -c SCRIPT`.
pub(crate) fn script_index(program: &str, args: &[String]) -> Option<usize> {
    let mut follows_shell = SHELLS.contains(&program_name(program));
    let mut has_script = false;
    let mut is_option_value = false;

    for (index, arg) in args.iter().enumerate() {
        if is_option_value {
            is_option_value = false;
        } else if follows_shell && arg.starts_with("--") {
            is_option_value = matches!(arg.as_str(), "--rcfile" | "--init-file");
        } else if follows_shell && arg.starts_with(['-', '+']) {
            has_script |= arg.contains('c');
            is_option_value = arg.contains(['o', 'O']);
        } else if has_script {
            return Some(index);
        } else {
            follows_shell = SHELLS.contains(&program_name(arg));
        }
    }

    None
}

/// Whether a shell script could run an inserted value as code even if the value is quoted, because the script evaluates
/// text again, as with `eval` or `ssh`, or has special syntax such as backquotes.
///
/// The answer covers the whole script, because the second shell can follow the value, as in `echo VALUE | sh`.
pub(crate) fn evaluates_text(script: &str) -> bool {
    if SPECIAL_SYNTAX.iter().any(|syntax| script.contains(syntax)) {
        return true;
    }

    let piped = script.replace("||", ";");
    let mut receivers = piped.split('|').skip(1);
    if receivers.any(|rest| {
        let command = rest.split([';', '&', ')', '\n']).next().unwrap_or_default();
        runs_input(&command.split_whitespace().collect::<Vec<_>>())
    }) {
        return true;
    }

    script
        .split([';', '&', '|', '(', ')', '\n'])
        .any(|command| {
            let unquoted = command.replace(['\'', '"', '\\'], "");
            let words: Vec<&str> = unquoted.split_whitespace().collect();

            words.iter().enumerate().any(|(index, word)| {
                // `bash start.sh VALUE` runs a file, for which the value is an ordinary argument.
                let runs_file = words
                    .get(index + 1)
                    .is_some_and(|next| !next.starts_with(['-', '+', '<', '>']));
                let name = program_name(word);
                EVALUATORS.contains(&name) || (SHELLS.contains(&name) && !runs_file)
            })
        })
}

/// Whether a shell reads the value as the same single word wherever it stands, such as a port or a host name.
pub(crate) fn is_plain_word(value: &str) -> bool {
    !value.is_empty()
        && value
            .chars()
            .all(|character| character.is_ascii_alphanumeric() || "_-.,:/@%+".contains(character))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Context {
    SingleQuotes,
    DoubleQuotes,
    /// A subshell or a command substitution, in which quoting starts afresh.
    Parentheses,
    Comment,
}

/// Tracks which quotes are open at the end of a shell script while the script is being built, so that a reference to a
/// variable can be appended with the right quoting.
#[derive(Debug, Default)]
pub(crate) struct QuoteTracker {
    /// The shell constructs, such as quotes, that are still open at the end of the script so far, with the innermost
    /// last.
    contexts: Vec<Context>,
    /// The previous character; `None` at the start, and `\\` if the previous character was escaped.
    previous: Option<char>,
    is_escaped: bool,
    scanned_bytes: usize,
    /// The words of the current command so far, without their quotes.
    words: Vec<String>,
    /// The words of the commands that enclose the current command, one entry for each open parenthesis.
    outer_words: Vec<Vec<String>>,
}

impl QuoteTracker {
    /// The text that expands `variable` to one word or part of a word, when it is appended to `script`.
    ///
    /// `script` must extend the script of the previous call. Returns `None` after a backslash, which quotes the `$`.
    pub(crate) fn reference(&mut self, script: &str, variable: &str) -> Option<String> {
        for character in script[self.scanned_bytes..].chars() {
            self.advance(character);
        }
        self.scanned_bytes = script.len();

        match self.contexts.last() {
            _ if self.is_escaped => None,
            Some(Context::SingleQuotes) => Some(format!("'\"${{{variable}}}\"'")),
            Some(Context::DoubleQuotes) => Some(format!("${{{variable}}}")),
            Some(Context::Parentheses | Context::Comment) | None => {
                Some(format!("\"${{{variable}}}\""))
            }
        }
    }

    /// Whether the script of the last call of [`Self::reference`] ends within code for an interpreter, as
    /// `python -c "print(` does.
    pub(crate) fn is_in_code(&self) -> bool {
        ends_in_code(&self.words) || self.outer_words.iter().any(|words| ends_in_code(words))
    }

    /// Adds a character to the words of the current command, before the character changes the open quotes.
    fn collect_word(&mut self, character: char) {
        let context = self.contexts.last();
        let is_quoted = matches!(context, Some(Context::SingleQuotes | Context::DoubleQuotes));
        let is_substitution = context == Some(&Context::DoubleQuotes) && self.previous == Some('$');

        match character {
            '\n' if context == Some(&Context::Comment) => self.words.clear(),
            _ if context == Some(&Context::Comment) => {}
            '(' if !is_quoted || is_substitution => {
                self.outer_words.push(std::mem::take(&mut self.words));
            }
            ')' if !is_quoted => self.words = self.outer_words.pop().unwrap_or_default(),
            ';' | '&' | '|' | '\n' if !is_quoted => self.words.clear(),
            ' ' | '\t' if !is_quoted => {
                if self.words.last().is_some_and(|word| !word.is_empty()) {
                    self.words.push(String::new());
                }
            }
            '\'' | '"' | '\\' => {}
            _ => match self.words.last_mut() {
                Some(word) => word.push(character),
                None => self.words.push(character.to_string()),
            },
        }
    }

    fn advance(&mut self, character: char) {
        if std::mem::take(&mut self.is_escaped) {
            return;
        }
        self.collect_word(character);

        let previous = self.previous.replace(character);
        let starts_word = previous.is_none_or(|before| " \t\n;&|(".contains(before));
        match (self.contexts.last(), character) {
            (Some(Context::SingleQuotes), '\'')
            | (Some(Context::DoubleQuotes), '"')
            | (Some(Context::Parentheses), ')')
            | (Some(Context::Comment), '\n') => {
                self.contexts.pop();
            }
            (Some(Context::DoubleQuotes), '(') if previous == Some('$') => {
                self.contexts.push(Context::Parentheses);
            }
            (None | Some(Context::Parentheses | Context::DoubleQuotes), '\\') => {
                self.is_escaped = true;
            }
            (None | Some(Context::Parentheses), _) => self.contexts.extend(match character {
                '\'' => Some(Context::SingleQuotes),
                '"' => Some(Context::DoubleQuotes),
                '(' => Some(Context::Parentheses),
                '#' if starts_word => Some(Context::Comment),
                _ => None,
            }),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn finds_the_script_of_a_shell() {
        for (line, expected) in [
            ("/bin/sh -c script name argument", Some(1)),
            ("bash --norc -eo pipefail -c -- script", Some(5)),
            ("tini -- busybox sh -ec script", Some(4)),
            ("sh start.sh -c file", None),
            ("gunicorn -c file", None),
            ("sh -c", None),
        ] {
            let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(script_index(&words[0], &words[1..]), expected, "{line}");
        }
    }
}
