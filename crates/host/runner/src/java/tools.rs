//! The programs that a build adds to a Java application: the OpenTelemetry agent, and Tomcat for a plain WAR.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use dujiang_artifact::sha256_of_file;

use super::archive::{Archive, library_name};
use crate::error::{JavaError, RunError};

/// A file in Maven Central, pinned by its digest.
pub(super) struct Tool {
    /// The group ID, with slashes instead of dots.
    group: &'static str,
    artifact: &'static str,
    pub(super) version: &'static str,
    extension: &'static str,
    sha256: &'static str,
}

pub(super) const OPENTELEMETRY_AGENT: Tool = Tool {
    group: "io/opentelemetry/javaagent",
    artifact: "opentelemetry-javaagent",
    version: "2.26.1",
    extension: "jar",
    sha256: "cc4af5966ab72109cacc962ba3b9f99b3e88caf064c3144a451bcfe0f4950f19",
};
/// The servlet container for `javax.servlet`.
pub(super) const TOMCAT_9: Tool = Tool {
    group: "org/apache/tomcat",
    artifact: "tomcat",
    version: "9.0.117",
    extension: "zip",
    sha256: "4447396fe8eef219c5e8c46ab63ce017a482ae018b6a81e97ff699ffebdd693b",
};
/// The servlet container for `jakarta.servlet`.
pub(super) const TOMCAT_10: Tool = Tool {
    version: "10.1.59",
    sha256: "c156101c33584748c74a44b3e3352191ef66a783a1fd2cb37a7c82308cb3d75c",
    ..TOMCAT_9
};

impl Tool {
    pub(super) fn file_name(&self) -> String {
        format!("{}-{}.{}", self.artifact, self.version, self.extension)
    }

    /// Returns the path of the verified file in the directory `cache`, after downloading the file if necessary.
    pub(super) fn fetch(&self, mirror: Option<&str>, cache: &Path) -> Result<PathBuf, RunError> {
        let path = cache.join(self.file_name());
        let is_intact =
            || path.is_file() && sha256_of_file(&path).is_ok_and(|digest| digest == self.sha256);
        if is_intact() {
            return Ok(path);
        }

        let mirror = mirror.ok_or(JavaError::NoMirror)?.trim_end_matches('/');
        let url = [
            mirror,
            self.group,
            self.artifact,
            self.version,
            &self.file_name(),
        ]
        .join("/");
        let output = Command::new("/usr/bin/curl")
            .env_clear()
            .args([
                "--fail",
                "--silent",
                "--show-error",
                "--location",
                "--max-time",
                "600",
            ])
            .args([&url, "--output"])
            .arg(&path)
            .output();

        let cause = match output {
            Ok(_) if is_intact() => return Ok(path),
            Ok(output) if output.status.success() => {
                return Err(JavaError::AlteredDownload { url }.into());
            }
            Ok(output) => String::from_utf8_lossy(&output.stderr).trim().to_owned(),
            Err(error) => format!("curl: {error}"),
        };
        Err(JavaError::Download { url, cause }.into())
    }
}

/// The Tomcat for a WAR: version 10 if the WAR's descriptor, classes, pages or Spring version use Jakarta EE.
pub(super) fn tomcat_for(war: &mut Archive) -> Result<&'static Tool, RunError> {
    for path in war.paths() {
        let is_jakarta = if let Some(library) = library_name(&path) {
            library.starts_with("spring-web-6.")
        } else if ["/web.xml", ".class", ".jsp"]
            .iter()
            .any(|suffix| path.ends_with(suffix))
        {
            let text = war.text(&path)?;
            ["jakarta.ee/xml", "jakarta/servlet", "jakarta.servlet"]
                .iter()
                .any(|marker| text.contains(marker))
        } else {
            false
        };

        if is_jakarta {
            return Ok(&TOMCAT_10);
        }
    }

    Ok(&TOMCAT_9)
}

/// Unpacks the libraries of a Tomcat `distribution` into `home`, without its sample applications and its manager.
pub(super) fn install_tomcat(
    distribution: &Path,
    version: &str,
    home: &Path,
) -> Result<(), RunError> {
    Archive::open(distribution)?.unpack(home, |path| {
        let (_, path) = path.split_once('/')?;
        if path == "conf/web.xml" {
            return Some(path.to_owned());
        }

        let is_library = path.starts_with("lib/")
            || ["bin/bootstrap.jar", "bin/tomcat-juli.jar"].contains(&path);
        let stem = path.split_once('/')?.1.strip_suffix(".jar")?;
        if !is_library {
            None
        } else if stem.contains('.') {
            Some(path.to_owned())
        } else {
            // The SBOM identifies a library by its Maven file name.
            Some(format!(
                "lib/tomcat-{}-{version}.jar",
                stem.trim_start_matches("tomcat-")
            ))
        }
    })?;

    let properties = "tomcat.util.scan.StandardJarScanFilter.jarsToSkip=tomcat-*.jar,ecj-*.jar\n";
    fs::write(home.join("conf/catalina.properties"), properties)?;
    Ok(fs::write(
        home.join("conf/server.xml"),
        include_str!("server.xml"),
    )?)
}
