//! Checks of projects that keep their data in a service.

use super::sources::report;
use super::{PROJECT, shipped};

#[test]
fn only_a_migration_for_a_service_is_not_read_as_postgresql() {
    const OWN: &str = "spring.datasource.url=jdbc:mysql://db/vets";
    const OUTSIDE: &str = "spring.datasource.url=jdbc:postgresql://db/vets";
    const MODULES: &str = "applications: [{name: a, module: a, uses: {vets: mariadb}}, {name: b, module: b, database: true}]";

    for (bindings, properties, module, is_read) in [
        ("uses: {vets: mariadb}", "", "", false),
        ("uses: {vets: mariadb, events: kafka}", OWN, "", false),
        ("uses: {vets: tidb}", OWN, "", false),
        ("uses: {vets: null}", OWN, "", false),
        (MODULES, "", "a/", false),
        (MODULES, "", "b/", true),
        ("uses: {events: kafka}", "", "", true),
        ("uses: {events: kafka}", OUTSIDE, "", true),
        ("uses: {events: kafka}", "url=jdbc:h2:mem:test", "", true),
        ("uses: {jobs: redis, search: null}", "", "", true),
        ("uses: {vets: mariadb}", OUTSIDE, "", true),
        ("uses: {vets: mariadb}\ndatabase: true", "", "", true),
    ] {
        let project = format!("{PROJECT}{bindings}");
        let migration = format!("{module}db/migration/V1__vets.sql");
        let files = [
            ("dujiang.yaml", project.as_str()),
            ("application.properties", properties),
            (&migration, "DROP TABLE vets;"),
        ];

        let findings = report(&shipped(), &files).findings;
        let is_found = findings
            .iter()
            .any(|finding| finding.standard == "sql-expand-contract");
        assert_eq!(is_found, is_read, "{files:?}: {findings:?}");
    }
}
