//! Manifest fields that secure client traffic: a gateway's `certificates` and an application's `auth`.

use dujiang_identity::SiteCertificate;
use dujiang_types::auth::AuthSpec;

use super::fields::Fields;
use super::mistake::Mistakes;

const AUTH_EXAMPLE: &str =
    "auth: { issuer: https://login.bank.example, audience: bank, ca_file: /etc/ssl/bank.pem }";

/// Reads `certificates` of a gateway and checks that each file is usable.
pub fn read_certificates(gateway: &Fields<'_>, plain_http: bool, errors: &mut Mistakes) -> Vec<String> {
    if gateway.optional("certificates").is_none() {
        return Vec::new();
    }
    if plain_http {
        errors.add(
            gateway.place("certificates"),
            "`certificates` conflicts with `plain_http`",
            "remove one of them",
        );
    }
    let files = gateway.parsed_items::<String>("certificates", "[/etc/dujiang/www.pem]", errors);
    for file in &files {
        if let Err(cause) = check_certificate(&file.value) {
            let remedy = "give the absolute path of a PEM file with the certificate, its chain and its key";
            errors.add(file.at, format!("{}: {cause}", file.value), remedy);
        }
    }
    files.into_iter().map(|file| file.value).collect()
}

fn check_certificate(path: &str) -> Result<(), String> {
    if !path.starts_with('/') {
        return Err("the path is relative".to_owned());
    }
    let pem = std::fs::read_to_string(path).map_err(|error| error.to_string())?;
    SiteCertificate::from_pem(&pem).map(drop).map_err(|error| error.to_string())
}

/// Reads `auth` of an application, which is required in production.
pub fn read_auth(application: &Fields<'_>, production: bool, errors: &mut Mistakes) -> Option<AuthSpec> {
    const FIELDS: &[&str] = &["issuer", "audience", "ca_file", "report_token_file", "drill_token_file"];
    let node = application.optional("auth");
    if production && node.is_none() {
        let error = "`auth` is missing, and the platform issues no access tokens in production";
        errors.add(application.place("name"), error, format!("name the OIDC provider: `{AUTH_EXAMPLE}`"));
    }
    let fields = Fields::of(node?, "`auth`", FIELDS, errors)?;
    let issuer = fields.parsed::<String>("issuer", "https://login.bank.example", errors);
    let audience = fields.parsed::<String>("audience", "bank", errors);
    let [ca_file, report_token_file, drill_token_file] = ["ca_file", "report_token_file", "drill_token_file"]
        .map(|name| {
            fields.optional(name)?;
            Some(fields.parsed::<String>(name, "/etc/dujiang/file", errors)?.value)
        });
    let auth = AuthSpec {
        issuer: issuer?.value,
        audience: audience?.value,
        ca_file,
        report_token_file,
        drill_token_file,
    };
    for error in auth.validate() {
        let place = fields.place(error.split(':').next().unwrap_or_default());
        errors.add(place, format!("auth.{error}"), format!("for example `{AUTH_EXAMPLE}`"));
    }
    Some(auth)
}
