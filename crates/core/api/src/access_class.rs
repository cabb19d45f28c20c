//! Access classes, by which the built-in policies authorize a resource kind without naming it.

/// Who can read and write the resources of a kind: `resource.class` in Cedar.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AccessClass {
    /// Only administrators have access.
    #[default]
    Restricted,
    /// Staff read; administrators write.
    Platform,
    /// Like `Platform`, and application teams also write.
    Workload,
    /// Like `Platform`, and the users of all tenants also read.
    Catalog,
    /// Like `Platform`, and the users of the owning scope also read.
    TenantAccount,
    /// Like `TenantAccount`, and the administrators of an enclosing scope also write.
    TenantPolicy,
    /// Like `TenantPolicy`, and the members of an enclosing scope also write.
    TenantWorkload,
}

impl AccessClass {
    /// The name used in policies.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Restricted => "restricted",
            Self::Platform => "platform",
            Self::Workload => "workload",
            Self::Catalog => "catalog",
            Self::TenantAccount => "tenant-account",
            Self::TenantPolicy => "tenant-policy",
            Self::TenantWorkload => "tenant-workload",
        }
    }

    /// Whether a resource belongs to the tenant in its name; see [`crate::tenancy`].
    pub fn is_tenant_owned(self) -> bool {
        matches!(
            self,
            Self::TenantAccount | Self::TenantPolicy | Self::TenantWorkload
        )
    }
}
