// Built-in authorization policies. Requests are denied by default, and `forbid` overrides `permit`. Custom
// policies are evaluated together with these.
//
// Role::"operator": the user holds the role for a scope that contains the object, or for every data center of
// the object. Writes require this.
//
// AnyScope::"operator": the same, or the user holds the role for any data center. This suffices for reads,
// because the operator of one data center needs to see the state of the others. Outside their scopes, the users
// of a tenant are only in AnyScope::"member" or AnyScope::"tenant-admin", which permit nothing.
//
// Staff::"operator": the user holds the role without a limit to a tenant.

// A user without a role is denied everything, even what a custom policy permits to all.
@id("no-role")
forbid (principal, action, resource)
unless
{
    principal in
        [
            AnyScope::"administrator",
            AnyScope::"operator",
            AnyScope::"approver",
            AnyScope::"application-team",
            AnyScope::"member",
            AnyScope::"tenant-admin",
            AnyScope::"auditor",
            AnyScope::"security-administrator"
        ]
};

// Every user manages their own session and credentials. If the custom policies are invalid, only this policy
// and "no-role" remain in effect.
@id("self-service")
permit (
    principal,
    action in [
        Action::"health.read",
        Action::"sessions.create",
        Action::"sessions.read",
        Action::"sessions.delete",
        Action::"passwords.change",
        Action::"second-factors.change"
    ],
    resource
);

// Every user reads the status summary and API discovery.
@id("status")
permit (
    principal,
    action in [Action::"discovery.read", Action::"status.read"],
    resource
);

// These roles read the state of their scope, which for staff is the whole platform.
// A kind is "restricted" unless it declares another access class.
@id("read-platform")
permit (
    principal,
    action in [
        Action::"metrics.read",
        Action::"routing.read",
        Action::"resources.read",
        Action::"databases.list",
        Action::"readiness.read",
        Action::"evidence.read"
    ],
    resource
)
when
{
    principal in
        [
            AnyScope::"administrator",
            AnyScope::"operator",
            AnyScope::"approver",
            AnyScope::"application-team",
            AnyScope::"auditor"
        ] ||
    principal in Staff::"security-administrator"
}
unless { action == Action::"resources.read" && resource.class == "restricted" };

// Application reports aggregate the data of all tenants, so tenants and application teams are excluded.
@id("reports")
permit (
    principal,
    action == Action::"reports.read",
    resource
)
when
{
    principal in
        [
            AnyScope::"administrator",
            AnyScope::"operator",
            AnyScope::"approver",
            AnyScope::"auditor"
        ]
};

// Logs contain customer identifiers.
@id("logs")
permit (
    principal,
    action == Action::"logs.read",
    resource
)
when
{
    principal in
        [
            AnyScope::"operator",
            AnyScope::"application-team",
            AnyScope::"auditor"
        ]
};

// Databases contain the customers' data. Every request for access is audited.
@id("read-databases")
permit (
    principal,
    action == Action::"databases.read",
    resource
)
when { principal in [Role::"operator", Role::"auditor"] };

// A tenant's data is its own to import, export and restore. In a protected zone, each of these needs approval.
@id("transfer-databases")
permit (
    principal,
    action == Action::"databases.transfer",
    resource
)
when { principal in [Role::"operator", Role::"member", Role::"tenant-admin"] };

// Users and tokens.
@id("read-access-control")
permit (
    principal,
    action in [
        Action::"tokens.read",
        Action::"users.read",
        Action::"access-tokens.read"
    ],
    resource
)
when { principal in [Staff::"administrator", Staff::"auditor"] };

// The audit log.
@id("audit")
permit (
    principal,
    action == Action::"audit.read",
    resource
)
when { principal in [Role::"administrator", Role::"auditor", Role::"tenant-admin"] };

// The platform's administrators manage resources of every access class, and users. A store backup contains both.
@id("administration")
permit (
    principal in Staff::"administrator",
    action in [
        Action::"resources.read",
        Action::"resources.write",
        Action::"resources.delete",
        Action::"tokens.write",
        Action::"keys.rotate",
        Action::"users.write",
        Action::"access-tokens.write",
        Action::"app-tokens.issue",
        Action::"applications.run",
        Action::"applications.exec",
        Action::"applications.restart",
        Action::"applications.backup",
        Action::"machines.exec",
        Action::"workloads.restore",
        Action::"store.backup"
    ],
    resource
);

// The security administrator manages accounts and keys. Admission limits a write of the settings or of a tenant to
// the security fields.
@id("security-administration")
permit (
    principal in Staff::"security-administrator",
    action in [
        Action::"users.read",
        Action::"users.write",
        Action::"members.read",
        Action::"members.write",
        Action::"access-tokens.read",
        Action::"access-tokens.write",
        Action::"keys.read",
        Action::"keys.rotate",
        Action::"operators.renew",
        Action::"controllers.read",
        Action::"resources.write"
    ],
    resource
)
unless { action == Action::"resources.write" && !["settings", "tenants"].contains(resource.kind) };

// Each of the three administrators can have the security controls examined.
@id("assessment")
permit (
    principal,
    action == Action::"security.assess",
    resource
)
when { principal in [Staff::"administrator", Staff::"security-administrator", Staff::"auditor"] };

// Application teams and a tenant's users manage workloads. Admission separately requires an operator certificate
// to change one that runs as the platform's user.
@id("applications")
permit (
    principal,
    action in [
        Action::"resources.write",
        Action::"resources.delete",
        Action::"applications.run",
        Action::"applications.exec",
        Action::"applications.restart",
        Action::"applications.backup",
        Action::"workloads.restore"
    ],
    resource
)
when {
    principal in [Role::"application-team", Role::"member", Role::"tenant-admin", Role::"administrator"] &&
    resource.class == "workload"
};

// Outside dev/test, the API server separately requires approval for a promotion.
@id("delivery")
permit (
    principal,
    action in [Action::"releases.create", Action::"releases.promote"],
    resource
)
when { principal in [Role::"application-team", Role::"operator", Role::"member", Role::"tenant-admin"] };

// Costs.
@id("billing")
permit (
    principal,
    action == Action::"billing.read",
    resource
)
when { principal in [AnyScope::"administrator", AnyScope::"auditor"] };

// A tenant's users read the catalog and everything in their scope.
@id("tenant-read")
permit (
    principal,
    action in [
        Action::"resources.read",
        Action::"billing.read",
        Action::"databases.list",
        Action::"logs.read",
        Action::"metrics.read"
    ],
    resource
)
when { principal in [Role::"member", Role::"tenant-admin"] && resource.class != "restricted" };

// They also manage its machines, volumes and networks.
@id("tenant-workloads")
permit (
    principal,
    action in [
        Action::"resources.write",
        Action::"resources.delete",
        Action::"machines.exec",
        Action::"workloads.restore"
    ],
    resource
)
when {
    principal in [Role::"member", Role::"tenant-admin", Role::"administrator"] &&
    resource.class == "tenant-workload"
};

// A tenant's administrators manage the projects, environments and flow rules below their scope.
@id("tenant-administration")
permit (
    principal,
    action in [Action::"resources.write", Action::"resources.delete", Action::"workloads.restore"],
    resource
)
when { principal in [Role::"tenant-admin", Role::"administrator"] && resource.class == "tenant-policy" };

// They also request outbound access. Admission limits them to systems with `outbound_only`, and requires the approval
// of one of the platform's approvers.
@id("outbound-access")
permit (
    principal,
    action in [Action::"resources.write", Action::"resources.delete"],
    resource
)
when { principal in [Role::"tenant-admin", Role::"administrator"] && resource.kind == "externalsystems" };

// Members belong to a whole tenant, so a role in one of its projects does not suffice. The API server separately
// confines their roles to that tenant.
@id("members")
permit (
    principal,
    action in [Action::"members.read", Action::"members.write"],
    resource
)
when
{
    principal in [Role::"tenant-admin", Role::"administrator"] ||
    (principal in Role::"auditor" && action == Action::"members.read")
};

// Day-to-day operations.
@id("operation")
permit (
    principal in Role::"operator",
    action in [
        Action::"operations.create",
        Action::"applications.restart",
        Action::"applications.backup",
        Action::"units.allow-failover",
        Action::"units.rebuild",
        Action::"databases.maintain",
        Action::"releases.emergency",
        Action::"datacenters.drain",
        Action::"hosts.drain",
        Action::"platform.upgrade",
        Action::"alerts.silence",
        Action::"preflight-checks.create",
        Action::"evidence.create",
        Action::"store.compact",
        Action::"store.repair"
    ],
    resource
);

// The results of controllers and the diagnoses of hosts name resources of all tenants.
@id("controllers")
permit (
    principal,
    action in [Action::"controllers.read", Action::"hosts.diagnose"],
    resource
)
when { principal in [Staff::"administrator", Staff::"operator", Staff::"auditor"] };

// An operator certificate has only the roles of its holder's account, and every holder must be able to renew it.
@id("renew-certificate")
permit (
    principal,
    action == Action::"operators.renew",
    resource
)
when { principal in [Staff::"administrator", Staff::"operator", Staff::"approver"] };

// Which root keys are exposed is of use to an attacker.
@id("keys")
permit (
    principal,
    action == Action::"keys.read",
    resource
)
when { principal in [Staff::"administrator", Staff::"operator", Staff::"auditor"] };

// Four-eyes approval. The API server separately rejects self-approval.
@id("approval")
permit (
    principal in Role::"approver",
    action in [Action::"operations.approve", Action::"operations.reject"],
    resource
);

// Platform processes authenticate by certificate and have fixed permissions. No policy can grant these to a
// user.
@id("machines")
forbid (
    principal,
    action in [
        Action::"webhooks.receive",
        Action::"hosts.join",
        Action::"certificates.issue",
        Action::"artifacts.replicate",
        Action::"agents.renew",
        Action::"agents.report",
        Action::"gateways.report"
    ],
    resource
);
