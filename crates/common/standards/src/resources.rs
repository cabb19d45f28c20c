//! Finds the platform's resources in the files of a project, in each form that `dujiang apply` reads.

use std::sync::LazyLock;

use dujiang_api::Registry;
use jiff::Timestamp;
use regex::Regex;
use serde_json::Value;

use crate::input_error::{InputError, invalid_yaml};
use crate::subject::{RESOURCE_KINDS, Source, Subject};

static KINDS: LazyLock<Registry> = LazyLock::new(dujiang_iaas::kinds::registry);
/// Matches `kind: KIND` in YAML or JSON, for the kinds that standards check.
static KIND_FIELD: LazyLock<Regex> = LazyLock::new(|| {
    let kinds = RESOURCE_KINDS.map(|(kind, _)| kind).join("|");
    let pattern = format!(r#"(?-u)\bkind["']?\s*:\s*["']?({kinds})\b"#);
    Regex::new(&pattern).expect("tests use the pattern")
});

/// Whether a YAML or JSON file must be parsed, because it may contain a resource.
pub(crate) fn may_be_in(text: &str) -> bool {
    KIND_FIELD.is_match(text)
}

/// Whether `text` has a document whose first level has the `kind` of a resource.
fn has_plain_resource(text: &str) -> bool {
    let mut fields = KIND_FIELD.find_iter(text);
    fields.any(|field| field.start() == 0 || text[..field.start()].ends_with('\n'))
}

/// Builds the subjects of the resources in a YAML or JSON file, whose documents are resources or lists of resources.
pub(crate) fn of_file(source: &Source) -> Result<Vec<Subject>, InputError> {
    let text = source.text.as_str();
    if !may_be_in(text) {
        return Ok(Vec::new());
    }

    // The files of other programs use the word `kind` too.
    let is_certain = has_plain_resource(text);
    let is_foreign = !text.contains("metadata")
        || text.contains("{{")
        || (text.contains("apiVersion") && !text.contains("dujiang/"));
    let roots: Vec<Value> = match dujiang_yaml::parse_resources(text) {
        Err(_) if is_foreign && !is_certain => Vec::new(),
        parsed => parsed.map_err(|error| invalid_yaml(&error))?,
    };

    let mut subjects = Vec::new();
    for (number, root) in roots.iter().enumerate() {
        let items = root.as_array();
        let documents = items.map_or(std::slice::from_ref(root), Vec::as_slice);
        for (index, document) in documents.iter().enumerate() {
            let source = Source {
                document: number,
                prefix: items.map_or_default(|_| format!("[{index}]")),
                ..source.clone()
            };
            let name = document["metadata"]["name"].as_str();
            let is_own = document["apiVersion"]
                .as_str()
                .is_none_or(|version| version.starts_with("dujiang/"));

            if is_own
                && (is_certain || name.is_some())
                && let Some(kind) = document["kind"].as_str()
            {
                let name = name.unwrap_or_default();
                subjects.extend(of_document(kind, name, document, &source)?);
            }
        }
    }

    Ok(subjects)
}

/// Builds the subjects of one resource document. The API's defaults are applied first, so that rules see the same
/// resource as in admission.
pub(crate) fn of_document(
    kind: &str,
    name: &str,
    input: &Value,
    source: &Source,
) -> Result<Vec<Subject>, InputError> {
    let Some(kind) = KINDS.find(kind).filter(|found| {
        RESOURCE_KINDS
            .iter()
            .any(|(kind, _)| *kind == found.info.kind)
    }) else {
        return Ok(Vec::new());
    };

    let document = kind
        .decode(
            &kind.scope_of(input).id_of(name),
            input,
            None,
            Timestamp::UNIX_EPOCH,
        )
        .map_err(|error| (None, format!("{name}: {error}")))?;
    let mut subjects = Subject::of_resource(&document, None);
    for subject in subjects
        .iter_mut()
        .filter(|subject| subject.kind != "Migration")
    {
        let mut source = source.clone();
        if subject.kind == "OpenApi" {
            source.prefix.push_str(".spec.openapi");
        }
        subject.source = Some(source);
    }

    Ok(subjects)
}
