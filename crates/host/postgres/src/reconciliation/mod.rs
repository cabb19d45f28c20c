//! Reconciles a restored copy with the other databases of its application, and checks the result (ADR 0098).
//!
//! Each peer exports *facts*, which are streamed into a temporary table of the copy. The platform's SQL and then the
//! application's hook apply them in one transaction. No superuser takes part, because even the platform's statements can
//! reach the application's triggers and views.

mod promotion;
mod reconciler;
mod sessions;

pub use promotion::UnprovenPromotion;
pub use reconciler::Reconciler;
