//! Configuration documents: whole files, such as `orders.yaml`, that a program reads through a Nacos client.
//!
//! A `Config` stores each document under the key `GROUP/DATA_ID`. In place of a password, the stored text has the
//! reference `$(secret.KEY)` to the `Secret` with the same name as the `Config`.

use std::collections::BTreeMap;
use std::ops::Range;

use dujiang_types::{FieldErrors, ObjectMeta, Scope, Secret};
use serde::{Deserialize, Serialize};

use crate::config::escaping;
use crate::config::escaping::Insertion;

/// The file in an instance's settings directory that holds its [`Documents`] as JSON. The file may be absent.
pub const DOCUMENTS_FILE: &str = "documents.json";
/// The name of the `Config` whose documents all applications of an environment can read, and of the `Secret` to which
/// those documents refer. No application can have this name.
pub const SHARED_CONFIG: &str = "shared-config";
/// The group that Nacos clients use unless they are configured otherwise.
pub const DEFAULT_GROUP: &str = "DEFAULT_GROUP";
/// The start of a reference to a secret. The secret's key and `)` follow.
pub const REFERENCE_START: &str = "$(secret.";
/// The maximum size of all documents of one `Config`, as JSON. A request for approval holds the documents three times,
/// and must fit in one store value.
pub const BYTES_MAX: usize = 128 << 10;

const COUNT_MAX: usize = 100;
const KEY_LEN_MAX: usize = 255;
const RENDERED_BYTES_MAX: usize = 1 << 20;

/// The stored texts of documents, by `GROUP/DATA_ID`.
pub type Texts = BTreeMap<String, String>;

/// The documents that one application can read.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Documents {
    /// The application's own documents. An own document hides a shared document with the same key.
    pub own: Texts,
    /// The shared documents of the application's environment.
    pub shared: Texts,
    /// The secrets to which the shared documents refer, in plain text.
    pub shared_secrets: BTreeMap<String, Secret>,
}

/// The reason why a document cannot be given to a program.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RenderError {
    /// The document refers to the secret with this key, which is not set.
    #[error(
        "the document refers to the secret {0}, which is not set; set it with `dujiang secret set`"
    )]
    MissingSecret(String),
    /// The document is too large once its references are replaced.
    #[error("the document exceeds 1 MiB with its secrets; remove repeated references")]
    TooLarge,
    /// A secret has a character that the document's format cannot hold where the reference stands.
    #[error(
        "a secret has special characters that cannot be written where the document refers to it; end the data id in .yaml, .properties, .json or .xml, and put the reference in quotes"
    )]
    Unwritable,
}

impl Documents {
    /// Returns a document as the program must see it, with each reference replaced by the secret's value. Returns
    /// `None` if the application has no such document. `secrets` is the content of the application's `SECRETS_FILE`.
    ///
    /// # Errors
    /// If a secret is not set or cannot be written in the document's format, or the result exceeds 1 MiB.
    pub fn render(
        &self,
        group: &str,
        data_id: &str,
        secrets: &BTreeMap<String, String>,
    ) -> Result<Option<String>, RenderError> {
        let key = key(group, data_id);
        if let Some(text) = self.own.get(&key) {
            return substitute(data_id, text, |name| secrets.get(name)).map(Some);
        }

        let shared_secret = |name: &str| self.shared_secrets.get(name).map(|secret| &secret.0);
        self.shared
            .get(&key)
            .map(|text| substitute(data_id, text, shared_secret))
            .transpose()
    }
}

/// The key of a document in [`Texts`], such as `DEFAULT_GROUP/orders.yaml`.
pub fn key(group: &str, data_id: &str) -> String {
    format!("{group}/{data_id}")
}

/// Finds the references to secrets in a stored text. Each item is the reference's byte range and the secret's key.
pub fn references(text: &str) -> impl Iterator<Item = (Range<usize>, &str)> {
    text.match_indices(REFERENCE_START)
        .filter_map(|(start, _)| {
            let rest = &text[start + REFERENCE_START.len()..];
            let length = rest
                .find(|symbol: char| !symbol.is_ascii_alphanumeric() && !"._-".contains(symbol))?;
            let end = start + REFERENCE_START.len() + length + 1;

            (length > 0 && rest[length..].starts_with(')')).then(|| (start..end, &rest[..length]))
        })
}

/// The tag at the end of the key of a secret that the CLI has cut out of a document, such as
/// `.20270102T083000-5d41402a`; `None` for any other key. An older tag sorts before a newer tag.
pub fn extraction_tag(secret_key: &str) -> Option<&str> {
    const FORM: &str = ".00000000T000000-ffffffff";

    let tag = &secret_key[secret_key.rfind('.')?..];
    let fits = |(symbol, form): (char, char)| match form {
        '0' => symbol.is_ascii_digit(),
        'f' => symbol.is_ascii_hexdigit(),
        _ => symbol == form,
    };
    (tag.len() == FORM.len() && tag.chars().zip(FORM.chars()).all(fits)).then_some(tag)
}

/// Replaces the references in `text`.
///
/// A secret that was cut out of the document is a piece of its source, with the author's own escapes, and returns as it
/// is. Any other secret is a value, which is escaped for the document's format.
fn substitute<'a>(
    data_id: &str,
    text: &str,
    secret: impl Fn(&str) -> Option<&'a String>,
) -> Result<String, RenderError> {
    let mut bytes = text.len();
    for (_, name) in references(text) {
        let value = secret(name).ok_or_else(|| RenderError::MissingSecret(name.to_owned()))?;
        bytes += value.len();
    }
    if bytes > RENDERED_BYTES_MAX {
        return Err(RenderError::TooLarge);
    }

    let find = |part: &str, is_extracted: bool| -> Vec<Insertion<'a>> {
        references(part)
            .filter(|(_, name)| extraction_tag(name).is_some() == is_extracted)
            .filter_map(|(range, name)| {
                let value = secret(name)?.as_str();
                let written = if is_extracted {
                    value.into()
                } else {
                    escaping::for_url(&part[..range.start], value, &part[range.end..])
                };
                Some((range, written))
            })
            .collect()
    };

    // A piece of source never contains a reference, because extraction leaves references in the document.
    let pieces = find(text, true);
    if pieces
        .iter()
        .any(|(_, piece)| !find(piece, false).is_empty())
    {
        return Err(RenderError::Unwritable);
    }

    let source = escaping::verbatim(text, pieces);
    escaping::insert(data_id, &source, &|part| find(part, false)).ok_or(RenderError::Unwritable)
}

/// The owner from which the key of an environment's shared secrets is derived. `environment` is the metadata of the
/// resource that defines `scope`. The built-in environment needs no such resource, so its key does not depend on one.
pub fn shared_key_owner(scope: &Scope, environment: Option<&ObjectMeta>) -> ObjectMeta {
    let uid = match environment {
        Some(environment) if !scope.is_built_in() => environment.uid.as_str(),
        _ => "",
    };

    ObjectMeta {
        scope: scope.clone(),
        uid: format!("{uid}/{SHARED_CONFIG}"),
        ..ObjectMeta::default()
    }
}

/// Validates the keys, the number and the size of a `Config`'s documents, and adds each violation to `errors`.
pub fn validate(documents: &Texts, errors: &mut FieldErrors) {
    // Nacos allows the same characters in groups and data ids.
    let is_name = |name: &str| {
        !name.is_empty()
            && name
                .chars()
                .all(|symbol| symbol.is_alphanumeric() || "._-:".contains(symbol))
    };
    let is_key = |key: &String| {
        key.len() <= KEY_LEN_MAX
            && key
                .split_once('/')
                .is_some_and(|(group, data_id)| is_name(group) && is_name(data_id))
    };

    errors.require(
        documents.keys().all(is_key),
        "spec.documents",
        "a key is GROUP/DATA_ID, has at most 255 bytes, and consists of letters, digits, '.', '_', '-' and ':'",
    );
    errors.require(
        documents.len() <= COUNT_MAX && serde_json::json!(documents).to_string().len() <= BYTES_MAX,
        "spec.documents",
        "exceeds 100 documents or 128 KiB; move documents to the applications that read them",
    );
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn renders_each_document_with_the_secrets_of_its_owner() {
        let documents: Documents = serde_json::from_value(json!({
            "own": {"G/both": "密码: $(secret.a)\r\n", "G/missing": "$(secret.b)", "G/plain": "$(secret.) $(secret.a b) $$ ${a} $(secret.a", "G/large": "$(secret.large)".repeat(2_000)},
            "shared": {"G/both": "hidden", "G/common": "$(secret.a)$(secret.b)", "G/probe": "$(secret.large)"},
            "shared_secrets": {"a": "$(secret.b)", "b": "!"},
        })).unwrap();
        let secrets = BTreeMap::from([
            ("a".to_owned(), "own".to_owned()),
            ("large".to_owned(), "x".repeat(1_000)),
        ]);

        for (data_id, expected) in [
            ("both", Ok(Some("密码: own\r\n"))),
            ("common", Ok(Some("$(secret.b)!"))),
            (
                "plain",
                Ok(Some("$(secret.) $(secret.a b) $$ ${a} $(secret.a")),
            ),
            ("unknown", Ok(None)),
            ("missing", Err(RenderError::MissingSecret("b".to_owned()))),
            ("probe", Err(RenderError::MissingSecret("large".to_owned()))),
            ("large", Err(RenderError::TooLarge)),
        ] {
            let expected = expected.map(|text| text.map(str::to_owned));
            assert_eq!(
                documents.render("G", data_id, &secrets),
                expected,
                "{data_id}"
            );
        }
    }

    #[test]
    fn escapes_a_value_but_not_a_piece_of_the_source() {
        const PIECE: &str = "a.20270102T083000-5d41402a";
        let text = format!("a: '$(secret.{PIECE})'\nb: $(secret.b)\nc: x://u:$(secret.b)@h");
        let documents = Documents {
            own: [("G/a.yaml".to_owned(), text)].into(),
            ..Documents::default()
        };
        let secrets = [(PIECE, "it''s"), ("b", "it's #1")]
            .map(|(name, value)| (name.to_owned(), value.to_owned()));

        let rendered = documents.render("G", "a.yaml", &secrets.into());
        assert_eq!(
            rendered.unwrap().unwrap(),
            "a: 'it''s'\nb: \"it's #1\"\nc: \"x://u:it%27s%20%231@h\""
        );
    }
}
