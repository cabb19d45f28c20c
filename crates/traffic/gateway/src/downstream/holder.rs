//! Identifies the party toward which a client connection counts when the gateway has reached its connection limit.

use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use dujiang_types::scope::ID_SEPARATOR;

/// The party that is using a connection or an HTTP/2 stream, or that used it last. A full gateway evicts connections of
/// the party that holds the most.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Holder {
    /// Any client whose request has not arrived completely, or has no application.
    Unrouted,
    /// An application of the built-in environment. Such a connection is closed only while it is idle.
    BuiltIn,
    /// An application outside the built-in environment. The value is a hash of its id, which saves an allocation per
    /// request.
    Application(u64),
}

impl Holder {
    /// The party toward which a connection to the application with this id counts when the gateway is at its connection
    /// limit.
    pub(crate) fn of(application: &str) -> Self {
        // Only in the built-in environment does an id have no scope tag.
        if !application.contains(ID_SEPARATOR) {
            return Self::BuiltIn;
        }

        let mut hasher = DefaultHasher::new();
        application.hash(&mut hasher);
        Self::Application(hasher.finish())
    }
}
