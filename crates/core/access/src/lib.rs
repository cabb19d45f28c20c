//! Authorization, login rules and the audit log format. Pure: callers supply the time and hash passwords.
//!
//! [`policy`] decides whether a user's [`Grant`]s permit an [`Action`], and denies by default. [`password`],
//! [`totp`], [`lockout`] and [`limits`] govern logins. [`audit`] defines the hash chain, and [`quota`] bounds
//! each user's entries. [`person`] decides whether a credential has ended with its holder's access.

pub mod action;
pub mod api;
pub mod audit;
pub mod cef;
pub mod command_line;
pub mod duty;
pub mod grant;
pub mod limits;
pub mod lockout;
pub mod member;
pub mod password;
pub mod person;
pub mod policy;
pub mod promql;
pub mod query_cost;
pub mod query_window;
pub mod quota;
pub mod role;
pub mod totp;

pub use action::{Action, AuditLevel};
pub use grant::{Grant, GrantError};
pub use policy::{Denial, Object, Policies, PolicyError};
pub use role::{Role, RoleError};
