//! The `DataCenter` kind: validation of its network, gateway and telemetry destinations.

use std::fmt::Display;

use dujiang_types::validation::{check_url, join};
use dujiang_types::{DcId, FieldErrors};
use jiff::Timestamp;

use crate::application::ApplicationSpec;
use crate::datacenter::{DataCenter, DataCenterSpec, DataCenterStatus, GatewaySpec};
use crate::host::{Host, HostSpec};
use crate::telemetry::TelemetrySpec;
use crate::telemetry::alerting;
use crate::unit::UnitSpec;
use crate::{AccessClass, AuthzAttributes, Kind, ResourceSet};

const GATEWAY_THREADS_MAX: u64 = 64;
/// The lowest port of a DMZ gateway, which runs without privileges.
const UNPRIVILEGED_PORT_MIN: u16 = 1024;

impl Kind for DataCenterSpec {
    type Status = DataCenterStatus;

    const KIND: &'static str = "DataCenter";
    const PLURAL: &'static str = "datacenters";
    const SHORT_NAMES: &'static [&'static str] = &["dc", "dcs"];
    const COLUMNS: &'static [(&'static str, &'static str)] = &[
        ("Region", "/spec/region"),
        ("Network", "/spec/network"),
        ("Gateway port", "/spec/gateway/port"),
        ("Drained by", "/status/drained/requested_by"),
    ];
    const RELATED: &'static [&'static str] = &[
        Self::PLURAL,
        HostSpec::PLURAL,
        ApplicationSpec::PLURAL,
        UnitSpec::PLURAL,
    ];
    // A kubeconfig can run commands on the hosts, and the sidecar holds the applications' keys.
    const PRIVILEGED_FIELDS: &'static [&'static str] = &["kubernetes"];
    const ACCESS: AccessClass = AccessClass::Platform;
    const DELETABLE_IF_CORRUPT: bool = true;

    fn initial_status(&self, _now: Timestamp) -> DataCenterStatus {
        DataCenterStatus::default()
    }

    fn set_defaults(&mut self) {
        let TelemetrySpec {
            metrics,
            logs,
            traces,
            ..
        } = &mut self.telemetry;
        let base_urls = [
            metrics.as_mut().and_then(|metrics| metrics.query.as_mut()),
            logs.as_mut().map(|logs| &mut logs.loki),
            traces.as_mut().map(|traces| &mut traces.otlp),
        ];

        for url in base_urls.into_iter().flatten() {
            url.truncate(url.trim_end_matches('/').len());
        }
    }

    fn validate(
        new: &DataCenter,
        old: Option<&DataCenter>,
        others: &ResourceSet,
        errors: &mut FieldErrors,
    ) {
        let network = new.spec.network;
        let ports = client_ports(&new.spec.gateway);
        validate_gateway(&new.spec.gateway, errors);
        validate_telemetry(&new.spec.telemetry, errors);
        for other in others
            .list::<Self>()
            .iter()
            .filter(|other| network.overlaps(other.spec.network))
        {
            errors.add(
                "spec.network",
                format!(
                    "{network} overlaps {} of {}",
                    other.spec.network,
                    other.name()
                ),
            );
        }

        let is_this = |dc: &DcId| dc.as_str() == new.name();
        let has_witness = others
            .list::<HostSpec>()
            .into_iter()
            .any(|host| host.spec.witness && is_this(&host.spec.dc));
        errors.require(
            !has_witness,
            "metadata.name",
            "is the location of a witness; choose another name",
        );

        let mut users = Vec::new();
        for unit in others
            .list::<UnitSpec>()
            .iter()
            .filter(|unit| unit.spec.replicas.iter().any(is_this))
        {
            for &(field, port) in &ports {
                let message = format!("{port} is used by the database of {}", unit.path());
                errors.require(unit.spec.port != Some(port), field, message);
            }
            users.push(unit.key());
        }

        for application in others.list::<ApplicationSpec>() {
            for &(field, port) in &ports {
                let message = format!("{port} is the DNS port of {}", application.path());
                errors.require(application.spec.dns_port() != Some(port), field, message);
            }

            users.extend(
                application
                    .spec
                    .data_centers
                    .iter()
                    .any(is_this)
                    .then(|| application.key()),
            );
        }

        users.extend(
            others
                .list::<HostSpec>()
                .into_iter()
                .filter(|host| is_this(&host.spec.dc))
                .map(Host::key),
        );

        if users.is_empty() {
            return;
        }
        let Some(DataCenter { spec: old, .. }) = old else {
            return;
        };

        let in_use = |value: &dyn Display| {
            format!(
                "cannot change from {value} while in use by {}",
                join(&users)
            )
        };
        errors.require(old.network == network, "spec.network", in_use(&old.network));
        errors.require(
            old.region == new.spec.region,
            "spec.region",
            in_use(&old.region),
        );
    }

    fn attributes(resource: &DataCenter) -> AuthzAttributes {
        AuthzAttributes {
            data_centers: DcId::new(resource.name()).into_iter().collect(),
            ..AuthzAttributes::default()
        }
    }
}

/// The client ports of a data center's gateway and, if there is one, its DMZ gateway. Each port comes with the path of
/// its spec field, for validation errors.
fn client_ports(gateway: &GatewaySpec) -> Vec<(&'static str, u16)> {
    let mut ports = vec![("spec.gateway.port", gateway.port)];
    ports.extend(
        gateway
            .dmz
            .as_ref()
            .map(|dmz| ("spec.gateway.dmz.port", dmz.port)),
    );
    ports
}

fn validate_gateway(gateway: &GatewaySpec, errors: &mut FieldErrors) {
    errors.check("spec.gateway.port", HostSpec::check_port(gateway.port, 1));
    errors.range(
        "spec.gateway.threads",
        gateway.threads,
        1..=GATEWAY_THREADS_MAX,
    );
    validate_certificates(
        "spec.gateway.certificates",
        &gateway.certificates,
        gateway,
        errors,
    );

    validate_certificates(
        "spec.gateway.sm_certificate",
        gateway.sm_certificate.as_slice(),
        gateway,
        errors,
    );

    if let Some(dmz) = &gateway.dmz {
        let field = "spec.gateway.dmz.port";
        errors.check(field, HostSpec::check_port(dmz.port, UNPRIVILEGED_PORT_MIN));
        errors.require(
            dmz.port != gateway.port,
            field,
            "must differ from the gateway's port",
        );
        validate_certificates(
            "spec.gateway.dmz.certificates",
            &dmz.certificates,
            gateway,
            errors,
        );
        validate_certificates(
            "spec.gateway.dmz.sm_certificate",
            dmz.sm_certificate.as_slice(),
            gateway,
            errors,
        );
    }
}

fn validate_certificates(
    field: &str,
    files: &[String],
    gateway: &GatewaySpec,
    errors: &mut FieldErrors,
) {
    for file in files {
        if !file.starts_with('/') || file.contains('\0') {
            errors.add(field, format!("{file:?} must be an absolute path"));
        }
    }

    if gateway.plain_http && !files.is_empty() {
        errors.add(field, "conflicts with plain_http; remove one of them");
    }
}

fn validate_telemetry(telemetry: &TelemetrySpec, errors: &mut FieldErrors) {
    let TelemetrySpec {
        metrics,
        logs,
        traces,
        alerts,
        receivers,
        mail,
        retention,
    } = telemetry;
    retention.validate(errors);

    for (field, url) in [
        (
            "metrics.remote_write",
            metrics
                .as_ref()
                .and_then(|metrics| metrics.remote_write.as_deref()),
        ),
        (
            "metrics.query",
            metrics
                .as_ref()
                .and_then(|metrics| metrics.query.as_deref()),
        ),
        ("logs.loki", logs.as_ref().map(|logs| logs.loki.as_str())),
        (
            "traces.otlp",
            traces.as_ref().map(|traces| traces.otlp.as_str()),
        ),
    ] {
        errors.check(
            &format!("spec.telemetry.{field}"),
            url.map_or(Ok(()), check_url),
        );
    }

    for (field, tenant) in [
        (
            "metrics",
            metrics
                .as_ref()
                .and_then(|metrics| metrics.tenant.as_deref()),
        ),
        (
            "logs",
            logs.as_ref().and_then(|logs| logs.tenant.as_deref()),
        ),
        (
            "traces",
            traces.as_ref().and_then(|traces| traces.tenant.as_deref()),
        ),
    ] {
        errors.require(
            tenant.is_none_or(crate::telemetry::is_export_tenant),
            &format!("spec.telemetry.{field}.tenant"),
            "must have 1 to 150 letters, digits or the characters !-_.*'()",
        );
    }

    for (severity, destination) in alerts {
        alerting::validate_short_form(severity, destination, mail.is_some(), errors);
    }
    for (name, receiver) in receivers {
        receiver.validate(name, mail.is_some(), errors);
    }
    if let Some(mail) = mail {
        mail.validate(errors);
    }
}
