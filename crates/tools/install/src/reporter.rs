//! The receiver of an installation's progress.

/// Receives messages for the user.
pub trait Reporter {
    /// Replaces the transient progress message.
    fn progress(&self, message: &str);
    /// Prints a permanent line.
    fn note(&self, line: &str);
}
