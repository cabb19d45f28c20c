//! Access classes, by which the built-in policies authorize a resource kind without naming it.

/// Who can read and write the resources of a kind: `resource.class` in Cedar.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum AccessClass {
    /// Only administrators can read or write the resources of this kind.
    #[default]
    Restricted,
    /// Staff and the users of the owning scope read; the platform's administrators write.
    Platform,
    /// The same access as `Platform`. In addition, application teams and the members of the owning scope can write.
    Workload,
    /// The same access as `Platform`. In addition, the users of all tenants can read.
    Catalog,
    /// The class of a tenant's terms and charges, with the same access as `Platform`. Only the platform's approvers can
    /// approve a change.
    TenantAccount,
    /// The same access as `TenantAccount`. In addition, the administrators of an enclosing scope can write.
    TenantPolicy,
    /// The same access as `TenantPolicy`. In addition, the members of an enclosing scope can write.
    TenantWorkload,
}

impl AccessClass {
    /// The name of the access class as Cedar policies write it, such as `tenant-account`.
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

    /// Whether this is a class of a tenant's resources: `TenantAccount`, `TenantPolicy` or `TenantWorkload`.
    pub fn is_tenant_owned(self) -> bool {
        matches!(
            self,
            Self::TenantAccount | Self::TenantPolicy | Self::TenantWorkload
        )
    }
}
