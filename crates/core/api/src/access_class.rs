//! Access classes, by which the built-in policies authorize a resource kind without naming it.

/// Who can read and write the resources of a kind: `resource.class` in Cedar.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AccessClass {
    /// Only administrators have access.
    #[default]
    Restricted,
    /// Staff and the users of the owning scope read; the platform's administrators write.
    Platform,
    /// Like `Platform`, and application teams and the members of the owning scope also write.
    Workload,
    /// Like `Platform`, and the users of all tenants also read.
    Catalog,
    /// Like `Platform`, for a tenant's terms and charges. Only the platform's approvers approve a change.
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

    /// Whether it is one of the classes of a tenant's account, policies and infrastructure.
    pub fn is_tenant_owned(self) -> bool {
        matches!(
            self,
            Self::TenantAccount | Self::TenantPolicy | Self::TenantWorkload
        )
    }
}
