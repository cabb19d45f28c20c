name: APPLICATION_NAME
owner: APPLICATION_NAME-team  # whose scorecard it counts toward
command: [java, -Xmx128m, -XX:+UseSerialGC, --class-path, /usr/share/java/postgresql.jar, App.java]
probe: /health
hostnames: [APPLICATION_NAME.localhost]
routes: [{ prefix: / }]  # the gateways forward these path prefixes unchanged
database: true  # replicated to every data center
cpu_millis: 500
memory_mib: 1024
