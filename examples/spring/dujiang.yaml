# Spring MVC on Tomcat with HikariCP. The hosts need a JDK and the Debian packages that build.sh names.
name: orders
owner: procurement
build: sh build.sh
command: [java, -classpath, "build/classes:build/lib/*", orders.Application]
processes:
  release: { command: psql --single-transaction --set ON_ERROR_STOP=1 --file schema.sql }
database: { extensions: [pgcrypto] }
env:
  SERVER_ADDRESS: $(HOST)
  SERVER_PORT: $(PORT)
  SPRING_DATASOURCE_URL: $(JDBC_DATABASE_URL)
singleton: false  # runs in every data center
probe: /healthz
cpu_millis: 1000
memory_mib: 512
hostnames: [orders.localhost]
routes: [{ prefix: / }]
