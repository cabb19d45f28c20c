//! Access classes, by which the built-in policies authorize a resource kind without naming it.

/// Who can read and write the resources of a kind: `resource.class` in Cedar.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AccessClass {
    /// Only administrators have access.
    #[default]
    Restricted,
    /// Every role except `member` reads; administrators write.
    Platform,
    /// Like `Platform`, and application teams also write.
    Workload,
}

impl AccessClass {
    /// The name used in policies.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Restricted => "restricted",
            Self::Platform => "platform",
            Self::Workload => "workload",
        }
    }
}
