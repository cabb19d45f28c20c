// Who may do what on a platform.
//
// What no policy permits is refused. What one policy forbids stays forbidden, whatever others permit. A bank can add
// policies of its own; they are read together with these.
//
// Role::"operator"       Somebody is in it if they are an operator for the object: for everything, or for all of the data
//                        centers it lies in. Whatever changes something asks for it.
// Somewhere::"operator"  Somebody is in it if they are an operator at all, be it for one data center. It is enough for
//                        looking: who answers for one data center has to see how the others are.

// Somebody without any role is nobody here, whatever others permit to everybody.
@id("no-role")
forbid (principal, action, resource)
unless
{
    principal in
        [
            Somewhere::"administrator",
            Somewhere::"operator",
            Somewhere::"approver",
            Somewhere::"application-team",
            Somewhere::"member",
            Somewhere::"auditor"
        ]
};

// Everybody signs in and out, whatever else they may. This one and the one above hold even if a bank's own policies cannot
// be read, and none of the others does.
@id("oneself")
permit (
    principal,
    action in [
        Action::"health.read",
        Action::"sessions.begin",
        Action::"sessions.read",
        Action::"sessions.end",
        Action::"passwords.change",
        Action::"second-factors.change"
    ],
    resource
);

// Everybody knows how the platform is, and what can be asked of it.
@id("status")
permit (
    principal,
    action in [Action::"description.read", Action::"status.read"],
    resource
);

// Who works on the platform, or judges it, looks at all of it. A member credit union does not.
@id("looking")
permit (
    principal,
    action in [
        Action::"metrics.read",
        Action::"routing.read",
        Action::"resources.read",
        Action::"readiness.read",
        Action::"evidence.read"
    ],
    resource
)
when
{
    principal in
        [
            Somewhere::"administrator",
            Somewhere::"operator",
            Somewhere::"approver",
            Somewhere::"application-team",
            Somewhere::"auditor"
        ]
};

// Books of all members together are not for one of them, nor for who writes the application.
@id("books")
permit (
    principal,
    action == Action::"books.read",
    resource
)
when
{
    principal in
        [
            Somewhere::"administrator",
            Somewhere::"operator",
            Somewhere::"approver",
            Somewhere::"auditor"
        ]
};

// Accounts of customers stand in the logs.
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
            Somewhere::"operator",
            Somewhere::"application-team",
            Somewhere::"auditor"
        ]
};

// Who may work here, and what they did.
@id("people")
permit (
    principal,
    action in [
        Action::"tokens.read",
        Action::"users.read",
        Action::"access-tokens.read",
        Action::"audit.read"
    ],
    resource
)
when { principal in [Somewhere::"administrator", Somewhere::"auditor"] };

// What the platform consists of, and who works on it. A backup of the store holds all of that.
@id("administration")
permit (
    principal in Role::"administrator",
    action in [
        Action::"resources.write",
        Action::"resources.delete",
        Action::"tokens.write",
        Action::"users.write",
        Action::"access-tokens.write",
        Action::"app-tokens.issue",
        Action::"store.backup"
    ],
    resource
);

// How applications run, and nothing else of what the platform consists of. Which program runs, and how it is started, is said on the
// platform's host alone: that is no matter of roles, and is looked at elsewhere.
@id("applications")
permit (
    principal in Role::"application-team",
    action in [Action::"resources.write", Action::"resources.delete"],
    resource
)
when { resource.kind == "applications" };

// Keeping it running.
@id("operation")
permit (
    principal in Role::"operator",
    action in [
        Action::"operations.create",
        Action::"units.allow-failover",
        Action::"units.rebuild",
        Action::"sites.drain",
        Action::"alerts.silence",
        Action::"readiness.examine",
        Action::"evidence.create",
        Action::"store.compact"
    ],
    resource
);

// What takes two. That nobody approves what they have asked for is no matter of roles, and is looked at elsewhere.
@id("approval")
permit (
    principal in Role::"approver",
    action in [Action::"operations.approve", Action::"operations.refuse"],
    resource
);

// These are for machines. Machines are known by certificates, and what each may is part of the protocol: no policy gives it
// to people.
@id("machines")
forbid (
    principal,
    action in [
        Action::"machines.join",
        Action::"identities.certify",
        Action::"agents.report",
        Action::"gateways.report"
    ],
    resource
);
