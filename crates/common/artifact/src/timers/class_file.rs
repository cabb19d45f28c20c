//! Reads the `@Scheduled` methods of one class file.

use std::io;

use noak::error::DecodeError;
use noak::reader::{Attribute, AttributeContent, Class};

use super::found::ScheduledMethod;

/// The most arrays and annotations within the annotations of one method. The parser recurses for each of them.
const NESTED_MAX: usize = 256;

/// Why a class file or an archive cannot be searched for timers.
#[derive(Debug, thiserror::Error)]
pub(super) enum SearchError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Zip(#[from] zip::result::ZipError),
    #[error("a class file is damaged: {0}")]
    Class(#[from] DecodeError),
    #[error("the annotations of a method nest more than {NESTED_MAX} values")]
    Nesting,
    #[error("an entry exceeds 256 MiB, or all entries exceed 2 GiB")]
    Size,
}

/// Whether a class file mentions an ASCII name. That is much faster than parsing the class.
pub(super) fn mentions(class: &[u8], name: &str) -> bool {
    memchr::memmem::find(class, name.as_bytes()).is_some()
}

pub(super) fn scheduled_methods(bytes: &[u8]) -> Result<Vec<ScheduledMethod>, SearchError> {
    if !mentions(bytes, "/Scheduled;") {
        return Ok(Vec::new());
    }

    let class = Class::new(bytes)?;
    let pool = class.pool();
    let class_name = pool
        .retrieve(class.this_class())?
        .name
        .display()
        .to_string();

    let class_name = class_name.replace('/', ".");
    let scheduled = |name: String, annotations: Vec<String>| {
        let has = |end: &str| {
            annotations
                .iter()
                .any(|descriptor| descriptor.ends_with(end))
        };
        // The compiler wraps a repeated `@Scheduled` in `@Schedules`.
        (has("/Scheduled;") || has("/Schedules;")).then(|| ScheduledMethod {
            name,
            has_lock: has("/SchedulerLock;"),
        })
    };

    // An annotation that has `@Scheduled` schedules each method that has the annotation.
    let own = annotations_of(&class, class.attributes())?;
    let mut found = Vec::from_iter(scheduled(format!("@{class_name}"), own));
    for method in class.methods() {
        let method = method?;
        let name = format!("{class_name}.{}", pool.retrieve(method.name())?.display());
        found.extend(scheduled(
            name,
            annotations_of(&class, method.attributes())?,
        ));
    }

    Ok(found)
}

/// The type descriptors of the annotations among these `attributes`, such as `Lshop/Audited;`.
fn annotations_of<'a>(
    class: &Class<'a>,
    attributes: impl IntoIterator<Item = Result<Attribute<'a>, DecodeError>>,
) -> Result<Vec<String>, SearchError> {
    let pool = class.pool();
    let mut descriptors = Vec::new();

    for attribute in attributes {
        let attribute = attribute?;
        if pool.retrieve(attribute.name())?.as_bytes() != b"RuntimeVisibleAnnotations" {
            continue;
        }

        // Each nested value starts with one of these tags (JVM specification, section 4.7.16.1).
        let tags = attribute
            .content()
            .iter()
            .filter(|byte| matches!(byte, b'[' | b'@'));
        if tags.count() > NESTED_MAX {
            return Err(SearchError::Nesting);
        }

        if let AttributeContent::RuntimeVisibleAnnotations(content) =
            attribute.read_content(pool)?
        {
            for annotation in content.annotations() {
                descriptors.push(pool.retrieve(annotation?.type_())?.display().to_string());
            }
        }
    }

    Ok(descriptors)
}
