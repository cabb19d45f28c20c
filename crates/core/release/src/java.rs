//! The `java` settings of a project, and the limits that follow from them.

use serde::Deserialize;

/// The file that makes a directory a Maven project.
pub const POM_FILE: &str = "pom.xml";
/// The files of which any one makes a directory a Gradle project, or a module of such a project.
pub const GRADLE_FILES: [&str; 4] = [
    "build.gradle",
    "build.gradle.kts",
    "settings.gradle",
    "settings.gradle.kts",
];
/// The directory of a release into which a build unpacks a Java application.
pub const JAVA_DIR: &str = ".java";
/// The memory that a typical Spring Boot service needs outside its heap: classes, compiled code and thread stacks.
const NON_HEAP_MIB: u64 = 256;

/// How a Java application is built and started. `docs/applications/java.md` has examples.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct JavaSettings {
    /// The feature release of the JDK, such as 17. By default, the host's `java` is used.
    pub version: Option<u16>,
    /// Options of the JVM. They follow the platform's options, and therefore override them.
    pub options: Vec<String>,
    /// Further arguments of `mvn package`.
    pub maven_args: Vec<String>,
    /// Whether the OpenTelemetry Java agent is attached.
    pub opentelemetry: bool,
    /// The JAR or WAR to run, relative to the application's directory.
    pub archive: Option<String>,
    /// Whether the program's own JDBC URL applies, with its schema and parameters. The platform then sets only the account.
    pub keep_jdbc_url: bool,
}

/// The files of which any one makes a directory a project of Maven or Gradle.
pub fn build_files() -> impl Iterator<Item = &'static str> {
    GRADLE_FILES.into_iter().chain([POM_FILE])
}

/// The largest heap as a percentage of an instance's memory limit: three quarters of the memory beyond 256 MiB, and at
/// least the JVM's own default of 25 %. For example, 1,024 MiB yield 56 %.
pub fn heap_percent(memory_mib: u32) -> u64 {
    let limit = u64::from(memory_mib.max(1));
    (75 * limit.saturating_sub(NON_HEAP_MIB) / limit).max(25)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heap_leaves_room_for_the_rest_of_the_jvm() {
        let limits = [0, 256, 512, 1_024, u32::MAX];
        assert_eq!(limits.map(heap_percent), [25, 25, 37, 56, 74]);
    }
}
