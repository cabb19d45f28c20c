//! What a user of another tenant may get from each kind, endpoint and workflow parameter. Nothing has a default.

use dujiang_harness::tenants::id;
use serde_json::{Value, json};

/// The environment of the tenant under attack.
pub(super) const VICTIM: &str = "emeishan/web/dev";
/// The name of each of the victim's resources.
pub(super) const NAME: &str = "payroll";

/// The users who may read the resources of a kind.
pub(crate) enum Readers {
    /// Only the platform's staff, and no tenant, can read the resources.
    Staff,
    /// Every tenant can read the resources.
    Everyone,
    /// Only the owning tenant can read a resource. The test creates a resource with this spec for the victim.
    Owner(Value),
    /// Only the owning tenant can read a resource. The victim already has such a resource.
    OwnerOfExisting,
}

/// Who may read the kind `plural`. `standard` is a valid standard's spec, and `operation` is the metadata of an
/// unfinished operation.
pub(crate) fn readers(plural: &str, standard: &Value, operation: &Value) -> Readers {
    let spec = match plural {
        "backuprepositories" | "datacenters" | "domains" | "tombstones" | "freezewindows"
        | "hosts" | "objectstores" | "packagemirrors" | "pools" | "registries" | "settings" => {
            return Readers::Staff;
        }
        "advisorysets" | "flavors" | "images" | "pricelists" | "serviceclasses" | "standards"
        | "templates" | "zones" => {
            return Readers::Everyone;
        }
        "environments" | "operations" | "projects" | "tenants" => return Readers::OwnerOfExisting,
        "adjustments" => json!({"invoice": NAME, "amount": "1.00", "reason": "test"}),
        "apis" => json!({"application": NAME, "version": "v1", "owner": "a", "prefixes": ["/"]}),
        "applications" => json!({"command": "a", "data_centers": ["a"], "instances": 1,
            "routes": []}),
        "backups" => json!({"database": NAME, "repository": "a", "series": "a"}),
        "buckets" | "replicatedvolumes" => json!({"quota_mib": 1}),
        "caches" => json!({"application_uid": "a"}),
        "configs" => json!({"values": {}}),
        "databases" => json!({"application": NAME, "origin": "initial"}),
        "externalsystems" => json!({"address": "127.0.0.1", "health_port": 1}),
        "finalbackups" => json!({"source_kind": "Bucket", "source_name": NAME, "uid": "a",
            "backup": {"id": "a", "time": "2020-01-01T00:00:00Z", "bytes": 0, "key_version": 1}}),
        "flowrules" => json!({"from": "a/b/c", "to": NAME, "ports": [1], "reason": "test"}),
        "invoices" => json!({"month": "2020-01", "currency": "EUR", "lines": [], "total": "0.00"}),
        "loadbalancers" => json!({"machines": [NAME], "ports": [1]}),
        "machines" => json!({"flavor": "small"}),
        "migrationsets" => json!({"migrations": []}),
        "maskingpolicies" | "networks" => json!({}),
        "pipelines" => json!({"stages": []}),
        "pipelinesecrets" | "secrets" => json!({"secrets": {}}),
        "releases" => json!({"pipeline": id("emeishan/web/payroll"), "number": 1, "digest": "",
            "package_sha256": "", "reference": "", "components": 0, "findings": 0, "created_by": "",
            "provenance": {"commit": "", "committed_at": "2020-01-01T00:00:00Z"},
            "tests": {"passed": 0, "failed": 0, "skipped": 0}, "origin": "built", "trusted": false}),
        "rollouts" => json!({"operation": operation["name"], "operation_uid": operation["uid"],
            "template": {}, "traffic": {"window": 0, "percent": 0, "units": [], "cohorts": []}}),
        "diskbackups" | "floatingaddresses" | "snapshots" => json!({"machine": NAME}),
        "services" => json!({"class": "a"}),
        "subscriptions" => json!({"api": NAME, "application": NAME, "requests_per_second": 1}),
        "tenantstandards" => standard.clone(),
        "changefeeds" => json!({"application": NAME, "consumer": NAME, "tables": ["t"]}),
        "trafficpolicies" => json!({"application": NAME, "requests_per_second": 1}),
        "tlscertificates" => json!({"certificate": "a", "private_key": "a"}),
        "units" => json!({"application": NAME, "home": "a", "replicas": ["a"], "slots": ["0-9"],
            "durability": "asynchronous"}),
        "volumes" => json!({"size_gib": 1}),
        "waivers" => json!({"standard": "a", "subjects": [NAME], "reason": "test",
            "expires_at": "2020-01-01T00:00:00Z"}),
        "waves" => json!({"application": NAME, "source": NAME, "selector": "a", "mapping": {}}),
        _ => panic!("state who can read {plural}"),
    };

    Readers::Owner(spec)
}

/// A test value for the workflow parameter `name`. If the parameter names a resource in a scope, the value names the
/// victim's resource.
pub(super) fn parameter(name: &str) -> Value {
    match name {
        "application" | "database" | "final_backup" | "into" | "object" | "only" | "pipeline"
        | "service" | "snapshot" | "source" | "unit" | "wave" => json!(NAME),
        "services" => json!([NAME]),
        "release" => json!(format!("{NAME}-1")),
        "plan" => json!({"application": NAME, "revision": 1, "lock_timeout_ms": 1}),
        "job" => json!({"migrate": parameter("plan")}),
        "operator" | "request" => json!("li"),
        "days" => json!(30),
        "keys" => json!(["platform-ca"]),
        "command" | "fenced" | "hosts" | "without" => json!(["a"]),
        "accept_locale"
        | "as_owner"
        | "check"
        | "discard_current"
        | "keep_bucket"
        | "keep_cache"
        | "keep_replicas"
        | "keep_schema"
        | "keep_volume"
        | "migrate"
        | "omit_deleted_objects"
        | "replace"
        | "restore_deleted_objects"
        | "restore_files"
        | "restore_volume"
        | "skip_bucket"
        | "skip_volume"
        | "without_replaced"
        | "without_source" => json!(false),
        "server" => json!({"database": {"address": "192.0.2.7:5432", "name": "a", "user": "a"},
            "encrypted_password": "a"}),
        "sha256" => json!("0".repeat(64)),
        "purpose" => json!({"port": 80}),
        "access" => json!("read"),
        "instance" => json!({}),
        "kind" => json!("units"),
        "profile" => json!("mlps3"),
        "backup" | "copy" | "dc" | "from" | "host" | "member" | "pool" | "process" | "reason"
        | "stage" | "to" | "uid" | "version" => json!("a"),
        "generation" | "overlap_s" | "pid" | "timeout_s" | "wave_size" => json!(1),
        "time" => json!("2020-01-01T00:00:00Z"),
        // These are optional, and name no resource in a scope.
        "attended" | "change" | "commands" | "commit" | "extensions" | "force" | "freeze"
        | "table" | "full" | "home" | "moves" | "rate" | "recovery_key" | "region" | "seconds"
        | "selector" | "series" | "slots" | "terminate" | "shares_workspace" | "trusted_upload" => {
            Value::Null
        }
        _ => panic!(
            "give the parameter {name} a value; if it names a resource, also list it in references.rs"
        ),
    }
}

/// Endpoints that hold no tenant's data, or only the caller's credentials.
pub(super) const PUBLIC: &[&str] = &[
    "GET /healthz",
    "GET /openapi.json",
    "GET /readyz",
    "GET /v1/api-resources",
    "GET /v1/billing/estimate",
    "GET /v1/engine-certificate",
    "GET /v1/jwks",
    "GET /v1/permissions",
    "GET /v1/release-key",
    "GET /v1/schemas/{kind}",
    "DELETE /v1/session",
    "GET /v1/session",
    "POST /v1/session",
    "GET /v1/session/oidc",
    "POST /v1/session/oidc",
    "POST /v1/session/password",
    "GET /v1/session/second-factor",
    "POST /v1/session/second-factor",
    "GET /v1/workflows",
];

/// Collections from which the victim's items are left out.
pub(super) const FILTERED: &[&str] = &[
    "GET /api/v1/label/{name}/values",
    "GET /api/v1/status/{of}",
    "GET /api/v1/{call}",
    "POST /api/v1/{call}",
    "GET /api/v2/silences",
    "GET /api/v2/{call}",
    "GET /v1/audit",
    "GET /v1/billing/costs",
    "GET /v1/billing/export",
    "GET /v1/compliance",
    "GET /v1/database-health",
    "GET /v1/database-status",
    "GET /v1/logs",
    "GET /v1/logs/tail",
    "GET /v1/operations",
    "GET /v1/search",
    "GET /v1/status",
    "GET /v1/status/watch",
    "GET /v1/watch",
    "GET /v1/{kind}",
];

/// Endpoints that respond with 403, because their target is the victim's or the platform's.
pub(super) const DENIED: &[&str] = &[
    "DELETE /api/v2/silence/{id}",
    "POST /api/v2/silences",
    "GET /metrics",
    "GET /v1/environments/{name}/offers",
    "POST /v1/agents/{host}/report",
    "GET /v1/agents/{host}/watch",
    "GET /v1/agents/{host}/status",
    "POST /v1/agents/{host}/assignment/report",
    "GET /v1/agents/{host}/tasks/{id}/content",
    "GET /v1/agents/{host}/tasks/{id}/input",
    "GET /v1/agents/{host}/dumps/{id}/content",
    "PUT /v1/agents/{host}/dumps/{id}/content",
    "GET /v1/agents/{host}/releases/{id}/content",
    "POST /v1/applications/{name}/bindings",
    "PUT /v1/applications/{name}/content",
    "GET /v1/artifacts/{id}/content",
    "POST /v1/artifacts/{id}/content",
    "GET /v1/artifacts/{id}/index",
    "POST /v1/applications/{name}/database-credentials",
    "GET /v1/applications/{name}/reports/{report}",
    "GET /v1/applications/{name}/operations/{id}/connection",
    "GET /v1/applications/{name}/operations/{id}/output",
    "POST /v1/applications/{name}/operations/{id}/cancel",
    "GET /v1/applications/{name}/masking",
    "GET /v1/applications/{name}/schema",
    "POST /v1/applications/{name}/tokens",
    "GET /v1/evidence",
    "POST /v1/evidence",
    "GET /v1/evidence/{id}",
    "GET /v1/flows/check",
    "GET /v1/gateways/{host}/certificates",
    "POST /v1/gateways/{host}/report",
    "GET /v1/hosts/{name}/diagnosis",
    "GET /v1/hosts/{name}/responses",
    "POST /v1/identities",
    "POST /v1/identities/agent",
    "POST /v1/identities/operator",
    "GET /v1/keys",
    "PUT /v1/images/{name}/content",
    "POST /v1/join",
    "GET /v1/keyring",
    "PUT /v1/machines/{name}/content",
    "POST /v1/machines/{name}/exec",
    "GET /v1/machines/{name}/terminal",
    "POST /v1/operations",
    "POST /v1/operations/{name}/approve",
    "POST /v1/operations/{name}/cancel",
    "DELETE /v1/operations/{name}/fault",
    "POST /v1/operations/{name}/fault",
    "POST /v1/operations/{name}/pause",
    "POST /v1/operations/{name}/reject",
    "POST /v1/operations/{name}/resume",
    "PUT /v1/operations/{name}/status",
    "PUT /v1/pipelines/{name}/content",
    "GET /v1/pipelines/{name}/metrics",
    "POST /v1/pipelines/{name}/operations/{id}",
    "GET /v1/pipelines/{name}/operations/{id}/log",
    "POST /v1/pipelines/{name}/webhook",
    "POST /v1/preflight-checks",
    "GET /v1/preflight-checks/{id}",
    "GET /v1/controllers",
    "GET /v1/readiness",
    "GET /v1/releases/{name}/content",
    "GET /v1/routing",
    "GET /v1/routing/watch",
    "PUT /v1/services/{name}/dumps/{id}/content",
    "GET /v1/store/archive",
    "GET /v1/store/backup",
    "POST /v1/store/backup",
    "POST /v1/store/compact",
    "GET /v1/tenants/{name}/members",
    "DELETE /v1/tenants/{name}/members/{member}",
    "GET /v1/tenants/{name}/members/{member}",
    "PUT /v1/tenants/{name}/members/{member}",
    "POST /v1/tenants/{name}/members/{member}/reset",
    "GET /v1/tokens",
    "POST /v1/tokens",
    "DELETE /v1/tokens/{id}",
    "GET /v1/units/{name}/backups",
    "POST /v1/units/{name}/copies/{copy}/open",
    "GET /v1/units/{name}/dumps/{id}/content",
    "PUT /v1/units/{name}/dumps/{id}/content",
    "POST /v1/units/{name}/import-source",
    "GET /v1/units/{name}/losses",
    "GET /v1/units/{name}/lost-transactions",
    "GET /v1/units/{name}/plan",
    "GET /v1/units/{name}/sessions",
    "POST /v1/units/{name}/write-credentials",
    "GET /v1/users",
    "DELETE /v1/users/{name}",
    "GET /v1/users/{name}",
    "PUT /v1/users/{name}",
    "POST /v1/users/{name}/reset",
    "GET /v1/users/{name}/tokens",
    "POST /v1/users/{name}/tokens",
    "DELETE /v1/users/{name}/tokens/{id}",
    "DELETE /v1/{kind}/{name}",
    "GET /v1/{kind}/{name}",
    "PUT /v1/{kind}/{name}",
    "GET /v1/{kind}/{name}/dependents",
];
