//! A list-append application, its workload, and the check that its history is strictly serializable.

mod generator;
mod history;
mod request;
pub mod server;

pub(crate) use generator::ListGenerator;
pub use history::ListsReport;
pub(crate) use history::check;
pub use request::Request;
