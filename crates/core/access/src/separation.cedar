// In effect with the setting `security.separate_duties`.
//
// No account can then hold roles of two duties. Only a break-glass certificate, which root on a control host issues,
// is both an administrator and a security administrator.

// The administrator of the system manages no account and no key, and does not read the audit log. The administrator
// still requests the tokens of service accounts, because a token must not have another duty than its creator.
@id("separation-of-duties")
forbid (
    principal in Staff::"administrator",
    action in [
        Action::"users.write",
        Action::"members.write",
        Action::"keys.rotate",
        Action::"audit.read"
    ],
    resource
)
unless { principal in Staff::"security-administrator" };
