//! The platform's finalizers, which keep a deleted resource until its data may go.

/// The finalizer that keeps a deleted resource until its retention period has ended and everything that the resource
/// owns is purged. No client can remove this finalizer.
pub const RETENTION_FINALIZER: &str = "dujiang/retention";
/// Keeps a deleted application until its database passwords are revoked and its units, volume and bucket are backed up.
/// Also keeps a deleted bucket, volume or service until that resource is backed up.
pub const FINAL_BACKUP_FINALIZER: &str = "dujiang/final-backup";
