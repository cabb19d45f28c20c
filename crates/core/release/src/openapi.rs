//! Bundles an OpenAPI document with the files that it refers to, so that a release or an API stores one text.

use std::collections::BTreeSet;

use serde_json::{Map, Value};

/// The extension that holds the other files, by their paths relative to the document.
const FILES: &str = "x-dujiang-files";
const FILES_MAX: usize = 4_096;
const BYTES_MAX: usize = 16 << 20;

/// Bundles an OpenAPI document in JSON or YAML with all files to which it refers, directly or indirectly. The files are
/// appended, so the lines of `text` keep their numbers.
///
/// `read` gets a path relative to the document, which may start with `..`. A file is left out if it cannot be read or
/// parsed, or if the total would exceed 16 MiB; [`resolve`] then fails for that file. URLs are never fetched.
pub fn bundle(text: &str, read: &dyn Fn(&str) -> Option<String>) -> String {
    let Some(Value::Object(mut document)) = parse(text) else {
        return text.to_owned();
    };

    let mut pending = Vec::new();
    rebase(&mut Value::Object(document.clone()), "", &mut pending);

    let mut files = Map::new();
    let mut seen = BTreeSet::from([String::new()]);
    let mut bytes = 0;
    while let Some(path) = pending.pop() {
        if seen.len() > FILES_MAX || !seen.insert(path.clone()) {
            continue;
        }
        let Some(source) = read(&path) else { continue };

        bytes += source.len();
        if bytes > BYTES_MAX {
            break;
        }
        if let Some(mut file) = parse(&source) {
            rebase(&mut file, &path, &mut pending);
            files.insert(path, file);
        }
    }
    if files.is_empty() {
        return text.to_owned();
    }

    let files = Value::Object(files);
    let appended = match text.trim_end().strip_suffix('}') {
        Some(open) if text.starts_with('{') => format!("{open},\"{FILES}\": {files}}}"),
        _ => format!("{text}\n{FILES}: {files}\n"),
    };
    document.insert(FILES.to_owned(), files);

    // Nothing can be appended to some texts, such as YAML with an end marker.
    let document = Value::Object(document);
    if parse(&appended).as_ref() == Some(&document) {
        appended
    } else {
        document.to_string()
    }
}

/// Finds the value to which a `$ref` in a bundled OpenAPI document points; `None` if there is no such value. The
/// reference has an optional file path, and an optional JSON pointer (RFC 6901) after `#`.
pub fn resolve<'a>(document: &'a Value, reference: &str) -> Option<&'a Value> {
    let (path, pointer) = reference.split_once('#').unwrap_or((reference, ""));
    let file = match path {
        "" => document,
        _ => document[FILES].get(join("", path)?)?,
    };

    file.pointer(pointer)
        .or_else(|| file.pointer(&percent_decode(pointer)?))
}

fn percent_decode(text: &str) -> Option<String> {
    let mut parts = text.split('%');
    let mut bytes = parts.next()?.as_bytes().to_vec();
    for part in parts {
        let (digits, rest) = part.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(digits, 16).ok()?);
        bytes.extend_from_slice(rest.as_bytes());
    }
    String::from_utf8(bytes).ok()
}

fn parse(text: &str) -> Option<Value> {
    serde_json::from_str(text)
        .ok()
        .or_else(|| dujiang_yaml::parse_foreign(text).ok())
}

/// Rewrites the `$ref` values in the included OpenAPI file at the path `base`, so that they are relative to the main
/// document. Appends the path of each referenced file to `paths`.
fn rebase(file: &mut Value, base: &str, paths: &mut Vec<String>) {
    let mut rewrite = |reference: &mut String| {
        let (path, pointer) = reference
            .split_once('#')
            .unwrap_or((reference.as_str(), ""));
        if let Some(path) = join(base, path) {
            *reference = format!("{path}#{pointer}");
            paths.push(path);
        }
    };

    let mut pending = vec![file];
    while let Some(value) = pending.pop() {
        if let Some(Value::String(reference)) = value.get_mut("$ref") {
            rewrite(reference);
        }
        if let Some(Value::Object(mapping)) = value.pointer_mut("/discriminator/mapping") {
            for target in mapping.values_mut() {
                // Any other target is the name of a schema.
                if let Value::String(reference) = target
                    && reference.contains(['#', '/'])
                {
                    rewrite(reference);
                }
            }
        }

        match value {
            Value::Object(fields) => pending.extend(fields.values_mut()),
            Value::Array(items) => pending.extend(items.iter_mut()),
            _ => {}
        }
    }
}

/// Resolves `path` against the file `base`. `None` for a URL or an absolute path.
fn join(base: &str, path: &str) -> Option<String> {
    if path.is_empty() {
        return Some(base.to_owned());
    }
    if path.starts_with('/') || path.contains(':') {
        return None;
    }

    let mut segments: Vec<&str> = base.split('/').collect();
    segments.pop();
    for segment in path.split('/') {
        match segment {
            "" | "." => {}
            ".." if segments.last().is_some_and(|last| *last != "..") => {
                segments.pop();
            }
            _ => segments.push(segment),
        }
    }

    Some(segments.join("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(path: &str) -> Option<String> {
        let text = match path {
            "types/a.yaml" => "A: {$ref: '#/B'}\nB: {$ref: '../b.json#/a%20b'}",
            "b.json" => r#"{"a b": {"type": "string"}, "cycle": {"$ref": "types/a.yaml"}}"#,
            "missing.yaml" => return None,
            _ => panic!("{path} was read"),
        };
        Some(text.to_owned())
    }

    #[test]
    fn resolves_each_reference_against_its_own_file() {
        for text in [
            "start: {$ref: './types/a.yaml#/A'}",
            "start: {$ref: './types/a.yaml#/A'}\n...\n",
            r#"{"start": {"$ref": "types/a.yaml#/A"}}"#,
        ] {
            let document = parse(&bundle(text, &read)).unwrap();
            let mut value = &document["start"];
            while let Some(reference) = value["$ref"].as_str() {
                value = resolve(&document, reference).unwrap();
            }
            assert_eq!(value["type"], "string", "{text}");
        }
    }

    #[test]
    fn leaves_out_urls_absolute_paths_and_missing_files() {
        let text =
            "a: {$ref: /etc/passwd}\nb: {$ref: 'https://example.com/a'}\nc: {$ref: missing.yaml}";
        assert_eq!(bundle(text, &read), text);
    }
}
