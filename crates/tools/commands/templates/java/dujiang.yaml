name: APPLICATION_NAME
owner: APPLICATION_NAME-team  # whose scorecard it counts toward
command: [java, -Xmx128m, -XX:+UseSerialGC, --class-path, /usr/share/java/postgresql.jar, App.java]
singleton: false  # it keeps no files and runs no timers, so it can run in every data center
probe: /health
hostnames: [APPLICATION_NAME.localhost]
routes: [{ prefix: / }]  # the gateways forward these path prefixes unchanged
database: true  # replicated to every data center
cpu_millis: 500
memory_mib: 1024
