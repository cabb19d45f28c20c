//! The ports of an instance, and the environment variables that tell its program about these ports.

use std::collections::BTreeMap;

use dujiang_api::application::instances::InstanceTemplate;
use dujiang_api::bindings::{
    BUCKET_REGION, CONFIG_FILE, OTLP_PORT, SECRETS_FILE, STANDBY_USER_SUFFIX,
};
use dujiang_types::AppId;

/// The ports on the loopback interface that one application instance uses: the port of its program, and the ports of
/// its sidecar's endpoints.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Ports {
    /// The port on which the application's program listens.
    pub program: u16,
    /// The loopback port on which the sidecar accepts the application's PostgreSQL connections.
    pub database: u16,
    /// The loopback port on which the sidecar accepts the application's connections to its cache.
    pub cache: u16,
    /// For each application that the program calls, the loopback port on which the sidecar accepts those calls.
    pub services: BTreeMap<AppId, u16>,
    /// The loopback port on which the sidecar accepts the application's S3 requests.
    pub bucket: u16,
}

impl Ports {
    /// The ports within a Pod or a sandbox, which has its own loopback interface. `services` are the applications that the
    /// program calls.
    pub fn fixed(services: &[AppId]) -> Self {
        Self {
            program: 18_080,
            database: 18_081,
            cache: 18_082,
            bucket: 18_084,
            services: services.iter().cloned().zip(18_100..18_200).collect(),
        }
    }

    /// Like [`Self::fixed`], with the port that the template declares for its program.
    pub fn of(template: &InstanceTemplate) -> Self {
        let fixed = Self::fixed(&template.services);
        Self {
            program: template.ports.first().copied().unwrap_or(fixed.program),
            ..fixed
        }
    }

    /// The additional environment variables of a program whose application has a bucket, under the names that the AWS
    /// SDKs read. The variables point at the sidecar's S3 endpoint, and `name` is both the bucket's name and the access
    /// key ID.
    pub fn bucket_environment(&self, name: &str, secret_key: &str) -> BTreeMap<String, String> {
        let endpoint = format!("http://127.0.0.1:{}", self.bucket);
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ACCESS_KEY_ID", name),
            ("AWS_SECRET_ACCESS_KEY", secret_key),
            ("AWS_REGION", BUCKET_REGION),
            ("AWS_DEFAULT_REGION", BUCKET_REGION),
            ("BUCKET_NAME", name),
        ];

        variables
            .map(|(variable, value)| (variable.to_owned(), value.to_owned()))
            .into()
    }

    /// The environment variables of an application's program, such as `PORT` and `DATABASE_URL`. `token` authenticates
    /// the program to its sidecar, and `dir` holds the configuration and secrets files.
    pub fn environment(&self, name: &str, token: &str, dir: &str) -> BTreeMap<String, String> {
        let Self {
            program,
            database,
            cache,
            services,
            ..
        } = self;
        let standby_user = format!("{name}{STANDBY_USER_SUFFIX}");
        let url = |user: &str| format!("postgresql://{user}:{token}@127.0.0.1:{database}/{name}");
        let jdbc_url = |user: &str| {
            format!("jdbc:postgresql://127.0.0.1:{database}/{name}?user={user}&password={token}")
        };

        let variables = [
            ("HOST", "127.0.0.1".to_owned()),
            ("PORT", program.to_string()),
            ("DATABASE_URL", url(name)),
            ("JDBC_DATABASE_URL", jdbc_url(name)),
            ("DATABASE_STANDBY_URL", url(&standby_user)),
            ("JDBC_DATABASE_STANDBY_URL", jdbc_url(&standby_user)),
            ("REDIS_URL", format!("redis://:{token}@127.0.0.1:{cache}")),
            ("PGHOST", "127.0.0.1".to_owned()),
            ("PGPORT", database.to_string()),
            ("PGDATABASE", name.to_owned()),
            ("PGUSER", name.to_owned()),
            ("PGPASSWORD", token.to_owned()),
            ("REDIS_HOST", "127.0.0.1".to_owned()),
            ("REDIS_PORT", cache.to_string()),
            ("REDIS_PASSWORD", token.to_owned()),
            ("CONFIG_FILE", format!("{dir}/{CONFIG_FILE}")),
            ("SECRETS_FILE", format!("{dir}/{SECRETS_FILE}")),
            ("OTEL_SERVICE_NAME", name.to_owned()),
            ("OTEL_PROPAGATORS", "tracecontext,baggage".to_owned()),
            ("OTEL_TRACES_SAMPLER", "parentbased_always_off".to_owned()),
            (
                "OTEL_EXPORTER_OTLP_ENDPOINT",
                format!("http://127.0.0.1:{OTLP_PORT}"),
            ),
            ("OTEL_EXPORTER_OTLP_PROTOCOL", "http/protobuf".to_owned()),
            // Logs are read from standard output.
            ("OTEL_LOGS_EXPORTER", "none".to_owned()),
            // In milliseconds. Metrics are exported as often as they are scraped.
            ("OTEL_METRIC_EXPORT_INTERVAL", "10000".to_owned()),
            ("OTEL_BSP_SCHEDULE_DELAY", "1000".to_owned()),
            // Only the stable conventions have the database metrics from which the service map is drawn.
            ("OTEL_SEMCONV_STABILITY_OPT_IN", "database".to_owned()),
        ];

        // These variables contain no credential, because libraries copy URLs into exceptions and spans.
        let urls = services.iter().flat_map(|(service, port)| {
            let prefix = format!(
                "SERVICE_{}",
                service.as_str().to_uppercase().replace('-', "_")
            );
            [
                (format!("{prefix}_URL"), format!("http://127.0.0.1:{port}")),
                (format!("{prefix}_ADDRESS"), format!("127.0.0.1:{port}")),
                (format!("{prefix}_AUTHORITY"), service.to_string()),
            ]
        });

        variables
            .map(|(name, value)| (name.to_owned(), value))
            .into_iter()
            .chain(urls)
            .collect()
    }
}
