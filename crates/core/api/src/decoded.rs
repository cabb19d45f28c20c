//! A document that is converted to its Rust type at most once.

use std::any::Any;
use std::sync::{Arc, OnceLock};

use crate::kind::{Kind, Object};
use crate::resource::Document;

/// An immutable document, with its typed form once that has been asked for.
#[derive(Debug, Clone)]
pub struct Decoded {
    document: Document,
    object: OnceLock<Option<Arc<dyn Any + Send + Sync>>>,
}

impl Decoded {
    /// Wraps a document without converting it.
    pub fn new(document: Document) -> Self {
        Self {
            document,
            object: OnceLock::new(),
        }
    }

    /// The untyped form.
    pub fn document(&self) -> &Document {
        &self.document
    }

    /// The typed form; `None` if the document is corrupt or of another kind.
    pub fn object<K: Kind>(&self) -> Option<&Object<K>> {
        if self.document.kind != K::KIND {
            return None;
        }

        let object = self
            .object
            .get_or_init(|| Some(Arc::new(self.document.typed::<K>().ok()?)));
        object.as_deref()?.downcast_ref()
    }
}
