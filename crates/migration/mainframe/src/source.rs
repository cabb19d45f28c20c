//! Splits a copybook into words, and expands `COPY` statements.

use std::rc::Rc;

use crate::lines::logical_lines;
use crate::options::SourceFormat;

const COPY_DEPTH_MAX: usize = 8;
const TOKENS_MAX: usize = 500_000;
/// The COBOL statements that only format the compiler's listing, and that are therefore skipped when a copybook is
/// read.
const LISTING_CONTROLS: [&str; 4] = ["EJECT", "SKIP1", "SKIP2", "SKIP3"];

/// The error for a COBOL copybook that is invalid or uses an unsupported feature, with the file and line of the cause.
#[derive(Debug, thiserror::Error)]
#[error("{file}:{line}: {message}")]
pub struct CopybookError {
    /// The name of the copybook or `COPY` member that has the error.
    pub file: String,
    /// The number of the copybook's line that has the error, counted from 1.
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

/// A function that returns the text of the copybook that a `COPY` statement names, or `None` if that member is not
/// found.
pub(crate) type Library<'a> = &'a dyn Fn(&str) -> Option<String>;

fn split(
    file: &str,
    text: &str,
    format: Option<SourceFormat>,
) -> Result<Vec<Token>, CopybookError> {
    let lines = logical_lines(text, format).map_err(|(line, cause)| CopybookError {
        file: file.to_owned(),
        line,
        message: cause.to_string(),
    })?;

    let file = Rc::<str>::from(file);
    let mut tokens = Vec::new();
    for (line, code) in lines {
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

/// Returns the operands after `REPLACING` in a `COPY` statement; empty if the statement has no such phrase.
fn replacements(operands: &[Token]) -> Result<&[Token], CopybookError> {
    let mut rest = operands.get(1..).unwrap_or_default();
    while let [first, tail @ ..] = rest {
        rest = match first.text.as_str() {
            "REPLACING" => return Ok(tail),
            "OF" | "IN" => tail.get(1..).unwrap_or_default(),
            "SUPPRESS" => tail,
            word => return Err(first.error(format!("a period is missing before {word}"))),
        };
    }

    Ok(rest)
}

/// Splits a copybook into tokens and appends them to `all`. Each `COPY` statement is replaced by the tokens of its
/// member.
pub(crate) fn expand(
    file: &str,
    text: &str,
    format: Option<SourceFormat>,
    library: Library,
    depth: usize,
    all: &mut Vec<Token>,
) -> Result<(), CopybookError> {
    let mut tokens = split(file, text, format)?.into_iter();
    while let Some(token) = tokens.next() {
        // DCLGEN puts the table's declaration before its record.
        if token.text == "EXEC" {
            let is_declaration = ["SQL", "DECLARE"]
                .iter()
                .all(|word| tokens.next().is_some_and(|next| next.text == *word));
            let end = tokens.find(|next| matches!(next.text.as_str(), "END-EXEC" | "."));
            if !is_declaration || end.is_none_or(|end| end.text == ".") {
                return Err(token.error(
                    "only EXEC SQL DECLARE ... END-EXEC is supported; use COPY for a member",
                ));
            }
            continue;
        }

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
        expand(member, &text, format, library, depth + 1, all)?;
        replace(&mut all[start..], replacements(&operands)?)?;
    }

    Ok(())
}
