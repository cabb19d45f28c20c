//! Splits a copybook into words, in fixed or free reference format, and expands `COPY` statements.

use std::rc::Rc;

const SEQUENCE_COLUMNS: usize = 6;
const CODE_COLUMNS: usize = 65;
const COPY_DEPTH_MAX: usize = 8;
const TOKENS_MAX: usize = 500_000;
/// Statements that only format the compiler's listing.
const LISTING_CONTROLS: [&str; 4] = ["EJECT", "SKIP1", "SKIP2", "SKIP3"];

/// A copybook that is invalid or unsupported.
#[derive(Debug, thiserror::Error)]
#[error("{file}:{line}: {message}")]
pub struct CopybookError {
    /// The copybook, or the member that it copies.
    pub file: String,
    /// The line, counted from 1.
    pub line: usize,
    /// What is wrong, without the location.
    pub message: String,
}

/// A word in upper case, a literal with its quotes, or a separator period.
#[derive(Debug, Clone, Default)]
pub(crate) struct Token {
    pub(crate) text: String,
    file: Rc<str>,
    line: usize,
}

impl Token {
    pub(crate) fn error(&self, message: impl Into<String>) -> CopybookError {
        CopybookError {
            file: self.file.to_string(),
            line: self.line,
            message: message.into(),
        }
    }
}

/// Returns the text of a member that a `COPY` statement names.
pub(crate) type Library<'a> = &'a dyn Fn(&str) -> Option<String>;

/// Whether a line rules out the fixed format: it has no valid indicator, or a level number in the sequence area.
fn is_free_format(line: &str) -> bool {
    let indent = line.len() - line.trim_start().len();
    let first = line.split_whitespace().next().unwrap_or_default();
    let is_level =
        (1..=2).contains(&first.len()) && first.bytes().all(|byte| byte.is_ascii_digit());
    let is_followed_by_name = line
        .split_whitespace()
        .nth(1)
        .is_some_and(|word| !word.starts_with(char::is_numeric));
    let has_indicator = line
        .chars()
        .nth(SEQUENCE_COLUMNS)
        .is_none_or(|character| " *-/Dd".contains(character));

    !has_indicator || indent < SEQUENCE_COLUMNS && is_level && is_followed_by_name
}

/// The code of each line with its number. Continuation lines are joined to their predecessors.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let text = text
        .trim_start_matches('\u{feff}')
        .replace('\t', "        ")
        .replace('\x1a', "");
    let numbered = (1..)
        .zip(text.lines())
        .filter(|(_, line)| !line.trim_start().starts_with('*'));

    if numbered.clone().any(|(_, line)| is_free_format(line)) {
        return numbered
            .map(|(number, line)| (number, line.to_owned()))
            .collect();
    }

    let mut lines: Vec<(usize, String)> = Vec::new();
    for (number, line) in numbered {
        let mut columns = line.chars().skip(SEQUENCE_COLUMNS);
        let indicator = columns.next();
        let code = columns.take(CODE_COLUMNS).collect::<String>();
        match (indicator, lines.last_mut()) {
            (Some('-'), Some((_, previous))) => {
                if let Some(literal) = code.trim_start().strip_prefix(['"', '\'']) {
                    previous.push_str(literal);
                } else {
                    previous.truncate(previous.trim_end().len());
                    previous.push_str(code.trim_start());
                }
            }
            (Some(' ' | '-'), _) if !code.trim().is_empty() => {
                lines.push((number, format!("{code:CODE_COLUMNS$}")));
            }
            _ => {}
        }
    }

    lines
}

fn split(file: &str, text: &str) -> Result<Vec<Token>, CopybookError> {
    let file = Rc::<str>::from(file);
    let mut tokens = Vec::new();
    for (line, code) in logical_lines(text) {
        let token = |text: &str| Token {
            text: text.to_owned(),
            file: file.clone(),
            line,
        };
        let mut rest = code.trim_start();

        while !rest.is_empty() && !rest.starts_with("*>") {
            let mut quote = None;
            let is_end = |character: char| {
                quote = if quote == Some(character) {
                    None
                } else {
                    quote.or("'\"".contains(character).then_some(character))
                };
                quote.is_none() && character.is_whitespace()
            };

            let (word, tail) = rest.split_at(rest.find(is_end).unwrap_or(rest.len()));
            if quote.is_some() {
                return Err(token("").error("a literal is not terminated"));
            }

            let bare = word.strip_suffix(['.', ',', ';']).unwrap_or(word);
            let text = if bare.contains(['"', '\'']) {
                bare.to_owned()
            } else {
                bare.to_uppercase()
            };
            tokens.extend(
                (!text.is_empty() && !LISTING_CONTROLS.contains(&text.as_str()))
                    .then(|| token(&text)),
            );
            tokens.extend(word.ends_with('.').then(|| token(".")));
            rest = tail.trim_start();
        }
    }

    Ok(tokens)
}

/// Applies the operands of `REPLACING`, each of which must be one word or a tag such as `==:PREFIX:==`.
fn replace(tokens: &mut [Token], mut operands: &[Token]) -> Result<(), CopybookError> {
    while let [first, rest @ ..] = operands {
        let mode = first.text.as_str();
        let clause = if matches!(mode, "LEADING" | "TRAILING") {
            rest
        } else {
            operands
        };
        let (old, new) = match clause {
            [old, by, new, ..] if by.text == "BY" => {
                (old.text.trim_matches('='), new.text.trim_matches('='))
            }
            _ => {
                return Err(
                    first.error("REPLACING supports only single words, as in ==:TAG:== BY ==WS==")
                );
            }
        };

        for Token { text, .. } in &mut *tokens {
            let replaced = match mode {
                "LEADING" => text.strip_prefix(old).map(|rest| format!("{new}{rest}")),
                "TRAILING" => text.strip_suffix(old).map(|rest| format!("{rest}{new}")),
                _ if old.starts_with([':', '(']) => Some(text.replacen(old, new, 1)),
                _ => (text == old).then(|| new.to_owned()),
            };
            *text = replaced.unwrap_or_else(|| text.clone());
        }

        operands = &clause[3..];
    }
    Ok(())
}

/// Appends the tokens of a copybook.
pub(crate) fn expand(
    file: &str,
    text: &str,
    library: Library,
    depth: usize,
    all: &mut Vec<Token>,
) -> Result<(), CopybookError> {
    let mut tokens = split(file, text)?.into_iter();
    while let Some(token) = tokens.next() {
        if token.text != "COPY" {
            all.push(token);
            continue;
        }

        let operands: Vec<Token> = tokens
            .by_ref()
            .take_while(|token| token.text != ".")
            .collect();
        let member = operands
            .first()
            .map_or("", |token| token.text.trim_matches(['"', '\'']));
        if depth == COPY_DEPTH_MAX || all.len() > TOKENS_MAX {
            return Err(token.error(format!("{member} copies itself, or too much")));
        }

        let text = library(member).ok_or_else(|| {
            token.error(format!(
                "the member {member} was not found; name its directory with --include"
            ))
        })?;
        let start = all.len();
        expand(member, &text, library, depth + 1, all)?;

        if let Some(index) = operands
            .iter()
            .position(|operand| operand.text == "REPLACING")
        {
            replace(&mut all[start..], &operands[index + 1..])?;
        }
    }

    Ok(())
}
