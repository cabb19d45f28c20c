//! Restricts a PromQL expression to some series, by adding a label matcher to each of its selectors.
//!
//! The scanner follows "Querying basics" in the Prometheus manual, and rejects whatever it does not know. It only needs to
//! tell operands from operators: every operand that is not a literal, a known function or a parenthesis is a selector.
//! The expression is rebuilt from its tokens, so that the server cannot split it differently.

/// The maximum size of a restricted expression, which can be much longer than the original because the matcher is added
/// to every selector.
const RESULT_BYTES_MAX: usize = 512 << 10;

const AGGREGATIONS: &str =
    "avg bottomk count count_values group max min quantile stddev stdvar sum topk";
/// The PromQL functions that a restricted expression may call. These functions read only their arguments; `info`, for
/// example, reads other series and is excluded.
const FUNCTIONS: &str = "abs absent absent_over_time avg_over_time ceil changes clamp clamp_max clamp_min \
    count_over_time day_of_month day_of_week day_of_year days_in_month delta deriv exp floor \
    histogram_count histogram_fraction histogram_quantile histogram_sum hour idelta increase irate \
    label_join label_replace last_over_time ln log10 log2 max_over_time min_over_time minute month \
    predict_linear present_over_time quantile_over_time rate resets round scalar sgn sort sort_desc \
    sqrt stddev_over_time stdvar_over_time sum_over_time time timestamp vector year start end";
/// The PromQL tokens that stand between two operands, such as `+` and `and`, separated by spaces.
const INFIX: &str = "+ - * / % ^ == != <= >= < > , @ and or unless atan2 offset";
/// The operators and punctuation of PromQL. Longer symbols come before their prefixes, so that the first match is the
/// longest.
const SYMBOLS: &str = "== != <= >= =~ !~ = < > + - * / % ^ , @ ( ) { } [ ]";

/// Why a PromQL expression cannot be restricted to the series that a user may see.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PromqlError {
    /// The expression has a syntax error, a comment or an unsupported function. The value is the offending text.
    #[error("{0:?} is invalid here, or not supported for a role within a scope")]
    Unexpected(String),
    /// The expression ends where more text is required, for example after an operator or within a string.
    #[error("the expression is incomplete")]
    Incomplete,
    /// The PromQL expression exceeds 512 KiB after it was rewritten to select only the series that the user may see.
    #[error("the expression has too many selectors; split it, or choose a narrower scope")]
    TooLarge,
}

/// Rewrites a PromQL expression so that it reads only the series that a user may see, by adding `matcher(METRIC)`, such
/// as `team="a"`, to every selector. `METRIC` is empty for a selector without a name. Unknown syntax is an error.
pub fn restrict(expression: &str, matcher: &dyn Fn(&str) -> String) -> Result<String, PromqlError> {
    let mut scanner = Scanner {
        rest: expression,
        output: String::new(),
    };
    let mut expects_operand = true;

    while !scanner.rest.trim_ascii_start().is_empty() {
        expects_operand = if expects_operand {
            scanner.operand(matcher)?
        } else {
            scanner.operator()?
        };
        if scanner.output.len() > RESULT_BYTES_MAX {
            return Err(PromqlError::TooLarge);
        }
    }
    if expects_operand {
        return Err(PromqlError::Incomplete);
    }

    Ok(scanner.output.trim_start().to_owned())
}

struct Scanner<'a> {
    rest: &'a str,
    output: String,
}

impl<'a> Scanner<'a> {
    /// Copies the next operand to the output, or a token that can precede an operand, such as `(` or a function name.
    /// Returns whether an operand is still expected.
    fn operand(&mut self, matcher: &dyn Fn(&str) -> String) -> Result<bool, PromqlError> {
        let token = self.take()?;
        if is_one_of(token, "( + -") {
            return Ok(true);
        }
        if is_string(token) || is_number(token) || is_one_of(token, "inf nan") {
            return Ok(false);
        }

        if is_one_of(token, AGGREGATIONS) {
            if self.accept("by without") {
                self.expect("(")?;
                self.label_list()?;
            }
            self.expect("(")?;
            return Ok(true);
        }
        if is_one_of(token, FUNCTIONS) && self.accept("(") {
            return Ok(!self.accept(")"));
        }

        if token == "{" {
            self.matchers(&matcher(""))?;
        } else if !is_identifier(token) {
            return Err(unexpected(token));
        } else if self.accept("{") {
            self.matchers(&matcher(token))?;
        } else {
            self.output.extend([" { ", &matcher(token), " }"]);
        }

        Ok(false)
    }

    /// Copies the text that follows an operand to the output: an operator, a grouping clause, a range or `)`. Returns
    /// whether another operand must follow.
    fn operator(&mut self) -> Result<bool, PromqlError> {
        let token = self.take()?;
        if is_one_of(token, INFIX) {
            if is_one_of(token, "== != <= >= < >") {
                self.accept("bool");
            }
            if !is_one_of(token, ", @ offset") && self.accept("on ignoring") {
                self.expect("(")?;
                self.label_list()?;
                if self.accept("group_left group_right") && self.accept("(") {
                    self.label_list()?;
                }
            }
            return Ok(true);
        }

        if is_one_of(token, "by without") {
            self.expect("(")?;
            self.label_list()?;
        } else if token == "[" {
            self.range()?;
        } else if token != ")" {
            return Err(unexpected(token));
        }

        Ok(false)
    }

    /// Copies the rest of a range such as `[5m]` or `[1h:1m]` to the output, after the opening bracket. Fails unless
    /// the range consists of durations.
    fn range(&mut self) -> Result<(), PromqlError> {
        let (range, rest) = self.rest.split_once(']').ok_or(PromqlError::Incomplete)?;
        let is_valid = |duration: &str| duration.is_empty() || is_number(duration);
        if !range.split(':').map(str::trim_ascii).all(is_valid) {
            return Err(unexpected(range));
        }

        self.output.extend([range, "]"]);
        self.rest = rest;
        Ok(())
    }

    /// Copies the rest of a list of label names such as `(a, b)` to the output, after the opening parenthesis.
    fn label_list(&mut self) -> Result<(), PromqlError> {
        while !self.accept(")") {
            self.take_if(is_identifier)?;
            if !self.accept(",") {
                return self.expect(")");
            }
        }
        Ok(())
    }

    /// Writes the access restriction `enforced` to the output, and then copies the rest of a selector such as
    /// `{a="b"}`. A series must satisfy all matchers, even several on one label, so the user's matchers cannot lift the
    /// restriction.
    fn matchers(&mut self, enforced: &str) -> Result<(), PromqlError> {
        self.output.extend([" ", enforced, " ,"]);
        while !self.accept("}") {
            self.take_if(is_identifier)?;
            self.expect("= != =~ !~")?;
            self.take_if(is_string)?;
            if !self.accept(",") {
                return self.expect("}");
            }
        }
        Ok(())
    }

    /// Copies the next token to the output if the token is one of the space-separated `words`, ignoring case. Returns
    /// whether the token was consumed.
    fn accept(&mut self, words: &str) -> bool {
        split_token(self.rest).is_ok_and(|(token, _)| is_one_of(token, words))
            && self.take().is_ok()
    }

    fn expect(&mut self, words: &str) -> Result<(), PromqlError> {
        self.take_if(|token| is_one_of(token, words))
    }

    fn take_if(&mut self, is_expected: impl Fn(&str) -> bool) -> Result<(), PromqlError> {
        let token = self.take()?;
        if is_expected(token) {
            Ok(())
        } else {
            Err(unexpected(token))
        }
    }

    fn take(&mut self) -> Result<&'a str, PromqlError> {
        let (token, rest) = split_token(self.rest)?;
        self.rest = rest;
        self.output.extend([" ", token]);
        Ok(token)
    }
}

/// Splits PromQL text into its first token and the remaining text, skipping leading whitespace. Fails if no valid token
/// follows.
fn split_token(text: &str) -> Result<(&str, &str), PromqlError> {
    let text = text.trim_ascii_start();
    let first = text.chars().next().ok_or(PromqlError::Incomplete)?;
    let word_len = |text: &str| {
        text.bytes()
            .take_while(|byte| byte.is_ascii_alphanumeric() || b"_:.".contains(byte))
            .count()
    };

    let len = match word_len(text) {
        0 if is_string(text) => string_len(text, first)?,
        0 => SYMBOLS
            .split(' ')
            .find(|symbol| text.starts_with(symbol))
            .ok_or_else(|| unexpected(&first.to_string()))?
            .len(),
        // The sign of an exponent, as in `1e-3`.
        len if first.is_ascii_digit()
            && text[..len].ends_with(['e', 'E'])
            && text[len..].starts_with(['+', '-']) =>
        {
            len + 1 + word_len(&text[len + 1..])
        }
        len => len,
    };

    Ok(text.split_at(len))
}

/// The length of a string literal with its quotes.
fn string_len(text: &str, quote: char) -> Result<usize, PromqlError> {
    let mut is_escaped = false;
    for (index, character) in text.char_indices().skip(1) {
        match character {
            // A raw string has no escapes in Prometheus, but compatible servers differ.
            '`' if is_escaped => return Err(unexpected("\\`")),
            _ if character == quote && !is_escaped => return Ok(index + 1),
            _ => is_escaped = character == '\\' && !is_escaped,
        }
    }

    Err(PromqlError::Incomplete)
}

fn is_one_of(token: &str, words: &str) -> bool {
    words
        .split(' ')
        .any(|word| word.eq_ignore_ascii_case(token))
}

fn is_string(token: &str) -> bool {
    token.starts_with(['"', '\'', '`'])
}

/// Whether the token is a decimal number or a duration.
fn is_number(token: &str) -> bool {
    let is_duration = token
        .bytes()
        .all(|byte| byte.is_ascii_digit() || b"smhdwy".contains(&byte));
    token.starts_with(|first: char| first.is_ascii_digit() || first == '.')
        && (is_duration || token.parse::<f64>().is_ok())
}

fn is_identifier(token: &str) -> bool {
    token.starts_with(|first: char| first.is_ascii_alphabetic() || first == '_')
        && !token.contains('.')
}

fn unexpected(token: &str) -> PromqlError {
    PromqlError::Unexpected(token.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn restricted(expression: &str) -> Result<String, PromqlError> {
        restrict(expression, &|_| "OWN".to_owned()).map(|text| text.replace(' ', ""))
    }

    #[test]
    fn restricts_every_selector() {
        for expected in [
            "up{OWN}",
            r#"{OWN,__name__=~".+"}"#,
            r#"a{OWN,b="} or c{\"",} OR d{OWN}"#,
            "sum by (a, b) (rate(x:y{OWN}[5m] offset -1h)) / ignoring (a) group_left z{OWN}",
            "a{OWN} * on () group_left (b) (c{OWN}) > bool 1e-3",
            "max(max_over_time((a{OWN} @ end())[1h:1m])) without (b) - time()",
            "rate{OWN} + bool{OWN} + by{OWN} unless offset{OWN}",
            r"label_replace(a{OWN}, 'b', `$1`, 'c', '中\\') or d{OWN}",
        ] {
            let expression = expected.replace("{OWN}", "").replace("OWN,", "");
            assert_eq!(restricted(&expression), Ok(expected.replace(' ', "")));
        }
    }

    #[test]
    fn rejects_unknown_syntax() {
        for expression in [
            "",
            "a +",
            "a b",
            "a{",
            "a{b='c}",
            "a # comment",
            "info(a)",
            "sum",
            "{a='b' or c='d'}",
            "{'a'}",
            "a[b]",
            "1e-up",
            "0x1e-up",
            "with (a = b) a",
            "a{b=`\\`} or c{d=`}",
            "中",
        ] {
            assert!(restricted(expression).is_err(), "{expression}");
        }

        assert_eq!(restricted(&"a+".repeat(50_000)), Err(PromqlError::TooLarge));
    }
}
