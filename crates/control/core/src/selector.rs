//! Label selectors: comma-separated `key=value`, `key!=value`, `key` and `!key` terms that must all match.

use std::collections::BTreeMap;
use std::str::FromStr;

use dujiang_types::ParseError;

/// A filter that selects resources by their labels. The default selector matches every resource.
#[derive(Debug, Clone, Default)]
pub struct Selector(Vec<Term>);

#[derive(Debug, Clone)]
struct Term {
    key: String,
    /// The value with which the term compares the label; `None` if the term only tests whether the label exists.
    value: Option<String>,
    negated: bool,
}

impl Selector {
    /// Whether the labels satisfy every term. As in Kubernetes, `key!=value` also matches if the key is absent.
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.0.iter().all(
            |Term {
                 key,
                 value,
                 negated,
             }| {
                labels
                    .get(key)
                    .is_some_and(|actual| value.as_ref().is_none_or(|value| value == actual))
                    != *negated
            },
        )
    }
}

impl FromStr for Selector {
    type Err = ParseError;

    fn from_str(text: &str) -> Result<Self, ParseError> {
        let parse = |term: &str| {
            let (key, negated_key, value) = match term
                .split_once("==")
                .or_else(|| term.split_once('='))
            {
                Some((key, value)) => (key, key.strip_suffix('!'), Some(value.trim().to_owned())),
                None => (term, term.strip_prefix('!'), None),
            };
            let key = negated_key.unwrap_or(key).trim();

            if key.is_empty() || key.contains(['!', '=', ' ', '(', ')']) {
                return Err(ParseError::Selector {
                    term: term.to_owned(),
                });
            }

            Ok(Term {
                key: key.to_owned(),
                value,
                negated: negated_key.is_some(),
            })
        };
        text.split_terminator(',')
            .map(str::trim)
            .map(parse)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_matches() {
        let labels = BTreeMap::from([("tier".to_owned(), "gold".to_owned())]);
        let matches = |text: &str| {
            text.parse::<Selector>()
                .map(|selector| selector.matches(&labels))
        };
        for text in [
            "",
            "tier",
            "tier=gold",
            "tier==gold",
            "tier!=tin",
            "zone!=dmz",
            "tier = gold, !zone",
        ] {
            assert_eq!(matches(text), Ok(true), "{text}");
        }

        for text in ["zone", "!tier", "tier=tin", "tier!=gold", "tier=gold,zone"] {
            assert_eq!(matches(text), Ok(false), "{text}");
        }
        for text in [",", "=gold", "!", "!tier=gold", "tier in (gold)"] {
            assert!(matches(text).is_err(), "{text}");
        }
    }
}
