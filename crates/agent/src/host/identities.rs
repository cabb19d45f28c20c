//! The identities of the data center's processes: certified by a control server, kept in files, renewed in time.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use dujiang_identity::{Bundle, KeyRequest, Name, Role};
use dujiang_types::DcId;
use dujiang_types::PlatformId;
use dujiang_types::api::{CertificateRequest, CertificatesReply, CertificatesRequest};
use dujiang_types::dns::DnsSpec;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use super::Options;
use super::known::Known;
use super::report::describe;
use super::servers::Server;
use crate::figure::Figure;

/// Between two looks at what is missing or is to be renewed: a process that waits for its first is waited for.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// A control server certifies within milliseconds; another one may answer what this one does not.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// The folder with the identities of a data center.
#[derive(Debug, Clone)]
pub struct IdentityFolder(PathBuf);

impl IdentityFolder {
    /// Of that data center of the platform in `data`.
    pub fn of(data: &Path, dc: &DcId) -> Self {
        Self(data.join("dc").join(dc.as_str()).join("identity"))
    }

    /// Makes it, for its owner alone.
    pub fn make(&self) -> std::io::Result<()> {
        use std::os::unix::fs::DirBuilderExt as _;
        std::fs::create_dir_all(crate::files::parent(&self.0))?;
        match std::fs::DirBuilder::new().mode(0o700).create(&self.0) {
            Err(error) if error.kind() != std::io::ErrorKind::AlreadyExists => Err(error),
            _ => Ok(()),
        }
    }

    /// The file of an identity of this data center.
    pub fn file(&self, name: &Name) -> PathBuf {
        let file = match name.within_role() {
            Some(within) => format!("{}-{within}.pem", name.role()),
            None => format!("{}.pem", name.role()),
        };
        self.0.join(file)
    }
}

/// Keeps them.
#[derive(Debug)]
pub(super) struct Identities {
    folder: IdentityFolder,
    dc: DcId,
    platform: PlatformId,
    /// True if a member of the store runs here.
    member: bool,
    servers: Vec<Arc<Server>>,
    client: reqwest::Client,
}

impl Identities {
    /// Those of an agent's data center, certified by these servers.
    pub(super) fn of(options: &Options, servers: Vec<Arc<Server>>, client: reqwest::Client) -> Self {
        Self {
            folder: IdentityFolder::of(&options.data, &options.dc),
            dc: options.dc.clone(),
            platform: options.identity.name().platform().clone(),
            member: options.members.contains_key(&options.dc),
            servers,
            client,
        }
    }

    /// Gets and renews what the records ask for, for ever. Bumps `news` whenever there is another one.
    pub(super) async fn keep(self: Arc<Self>, known: watch::Receiver<Known>, news: watch::Sender<u64>) {
        let mut trouble = String::new();
        loop {
            sleep(LOOK_EVERY).await;
            let records = known.borrow().clone();
            let wanted = self.wanted(&records);
            let due: Vec<&Name> = wanted.iter().filter(|name| self.is_due(name, &records)).collect();
            if due.is_empty() {
                continue;
            }
            match self.obtain(&due).await {
                Ok(()) => {
                    trouble.clear();
                    news.send_modify(|count| *count += 1);
                }
                // Said once per reason: it is tried four times a second.
                Err(why) if why != trouble => {
                    tracing::warn!(
                        why,
                        "identities cannot be certified; the old ones are used while they hold"
                    );
                    trouble = why;
                }
                Err(_) => {}
            }
        }
    }

    /// Until when those that are in use hold, and since or from when they are to be renewed.
    pub(super) fn figures(&self, known: &Known) -> [Figure; 2] {
        let mut ends = Figure::gauge(
            "dujiang_agent_identity_expiry_timestamp_seconds",
            "When an identity runs out, in seconds since 1970",
        );
        let mut due = Figure::gauge(
            "dujiang_agent_identity_renewal_timestamp_seconds",
            "From when on it is to be renewed, in seconds since 1970",
        );
        let seconds =
            |at: SystemTime| at.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs_f64();
        for name in self.wanted(known) {
            let file = self.folder.file(&name);
            let Ok(bundle) = Bundle::read(&file) else { continue };
            let (Ok(end), Ok(renewal)) = (bundle.not_after(), bundle.renew_at()) else { continue };
            let identity = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
            ends.add(vec![("identity", identity.clone())], seconds(end));
            due.add(vec![("identity", identity)], seconds(renewal));
        }
        [ends, due]
    }

    fn wanted(&self, known: &Known) -> BTreeSet<Name> {
        if !known.data_centers.contains_key(&self.dc) {
            return BTreeSet::new();
        }
        let own = |role| Name::in_dc(&self.platform, &self.dc, role);
        let mut wanted =
            BTreeSet::from([Role::Agent, Role::Gateway, Role::Observer, Role::Postgres].map(own));
        if self.member {
            wanted.insert(own(Role::Store));
        }
        let here = known.applications.iter().filter(|(_, app)| app.spec.data_centers.contains(&self.dc));
        wanted.extend(here.map(|(app, _)| Name::application(&self.platform, &self.dc, app)));
        wanted
    }

    fn is_due(&self, name: &Name, known: &Known) -> bool {
        let Ok(bundle) = Bundle::read(&self.folder.file(name)) else { return true };
        // The gateway's certificate must list the applications' current DNS names.
        if name.role() == Role::Gateway && known.complete {
            let wanted =
                known.applications.values().flat_map(|app| &app.spec.dns).flat_map(DnsSpec::host_names);
            if !bundle.dns_names().is_ok_and(|names| wanted.eq(names)) {
                return true;
            }
        }
        bundle.renew_at().map_or(true, |at| at <= SystemTime::now())
    }

    async fn obtain(&self, due: &[&Name]) -> Result<(), String> {
        let keys: Vec<KeyRequest> =
            due.iter().map(|_| KeyRequest::new()).collect::<Result<_, _>>().map_err(|e| e.to_string())?;
        let request = |(name, key): (&&Name, &KeyRequest)| CertificateRequest {
            name: name.to_string(),
            request: key.pem().to_owned(),
        };
        let ask = CertificatesRequest { requests: due.iter().zip(&keys).map(request).collect() };
        let reply = self.ask_servers(&ask).await?;
        if reply.certificates.len() != due.len() {
            return Err("the answer has another number of certificates than was asked for".to_owned());
        }
        for ((name, key), answer) in due.iter().zip(&keys).zip(reply.certificates) {
            let bundle = Bundle::answered(key, answer.certificate, answer.authority);
            let written = bundle.and_then(|bundle| bundle.write(&self.folder.file(name)));
            written.map_err(|error| format!("{name}: {error}"))?;
            tracing::info!(%name, "an identity is renewed");
        }
        Ok(())
    }

    async fn ask_servers(&self, ask: &CertificatesRequest) -> Result<CertificatesReply, String> {
        let mut why = "there is no control server".to_owned();
        for server in &self.servers {
            let asking = async {
                let answer = self.client.post(format!("{}/v1/identities", server.url)).json(ask).send().await;
                let answer = answer.map_err(|error| describe(&error))?;
                let status = answer.status();
                if !status.is_success() {
                    return Err(format!("{status}: {}", answer.text().await.unwrap_or_default()));
                }
                answer.json().await.map_err(|error| describe(&error))
            };
            match timeout(ANSWER_TIMEOUT, asking).await {
                Ok(Ok(reply)) => return Ok(reply),
                Ok(Err(error)) => why = error,
                Err(_) => "no answer".clone_into(&mut why),
            }
        }
        Err(why)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::path::PathBuf;

    use dujiang_identity::plain_http_client;
    use dujiang_identity::testing::TestAuthority;
    use serde_json::json;

    use super::*;

    #[test]
    fn those_in_use_say_until_when_they_hold() {
        const LIFETIME_S: u64 = 1_000;
        let dir = tempfile::tempdir().unwrap();
        let authority = TestAuthority::of_lifetime(LIFETIME_S);
        let options = Options {
            dc: DcId::new("a").unwrap(),
            control: vec![],
            members: BTreeMap::new(),
            workbench_certificate: None,
            identity: authority.identity("dc/a/agent"),
            data: dir.path().to_owned(),
            program: PathBuf::new(),
        };
        let identities = Identities::of(&options, vec![], plain_http_client().build().unwrap());
        identities.folder.make().unwrap();
        // The second belongs to an application that is gone, and may run out.
        for path in ["dc/a/gateway", "dc/a/application/old"] {
            authority.bundle(path).write(&identities.folder.file(&authority.name(path))).unwrap();
        }
        let site = json!({"kind": "datacenters", "name": "a", "status": {}, "spec":
            {"region": "r", "network": "127.0.11.0/24", "gateway": {"port": 8080, "threads": 1}}});
        let known = Known::remembered(vec![serde_json::from_value(site).unwrap()], vec![], vec![]);
        let figures = identities.figures(&known);
        let [ends, due] = figures.each_ref().map(|figure| {
            let [(labels, seconds)] = figure.series() else { panic!("{figure:?}") };
            assert_eq!(labels, &vec![("identity", "gateway".to_owned())]);
            Duration::from_secs_f64(*seconds)
        });
        assert_eq!(ends.saturating_sub(due).as_secs(), LIFETIME_S / 2);
    }
}
