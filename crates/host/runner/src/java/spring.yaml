# The defaults of a Spring Boot application. docs/applications/java.md lists them for users, and spring.rs defines the
# conditions. A library is named by the start of its file name.
- env:
    SERVER_PORT: $(PORT)
    SERVER_FORWARDHEADERSSTRATEGY: native
    SERVER_SHUTDOWN: graceful

- declares: opentelemetry
  env: { LOGGING_PATTERN_CORRELATION: "%X{trace_id} " }

# /readyz is on the main port, wherever the other actuator endpoints are. Spring Boot has this path since 2.6. A
# security filter could refuse the probe.
- with: [spring-boot-actuator-2.6., spring-boot-actuator-2.7., spring-boot-actuator-3., spring-boot-actuator-4.]
  without: [spring-security-web-, shiro-web-, sa-token-]
  web_server: true
  probe: /readyz
  env:
    MANAGEMENT_ENDPOINT_HEALTH_PROBES_ENABLED: "true"
    MANAGEMENT_ENDPOINT_HEALTH_PROBES_ADDADDITIONALPATHS: "true"

- with: [nacos-client-]
  env:
    SPRING_CLOUD_NACOS_SERVERADDR: 127.0.0.1:8848
    SPRING_CLOUD_NACOS_CONFIG_SERVERADDR: 127.0.0.1:8848
    SPRING_CLOUD_NACOS_DISCOVERY_SERVERADDR: 127.0.0.1:8848

# Without these properties, the MAC address tells only 32 instances apart. Older releases of the library ignore them.
# Spring resolves the placeholders, so that the properties are empty on a host that gives the instance no number.
- with: [mybatis-plus-core-]
  env:
    MYBATISPLUS_GLOBALCONFIG_SEQUENCE_DATACENTERID: ${SNOWFLAKE_DATACENTER_ID:}
    MYBATISPLUS_GLOBALCONFIG_SEQUENCE_WORKERID: ${SNOWFLAKE_WORKER_ID:}

- declares: cache
  env: &redis
    SPRING_DATA_REDIS_HOST: $(REDIS_HOST)
    SPRING_DATA_REDIS_PORT: $(REDIS_PORT)
    SPRING_DATA_REDIS_PASSWORD: $(REDIS_PASSWORD)

- uses: redis
  env: *redis

- with: [spring-boot-1., spring-boot-2.]
  copies:
    SPRING_REDIS_HOST: SPRING_DATA_REDIS_HOST
    SPRING_REDIS_PORT: SPRING_DATA_REDIS_PORT
    SPRING_REDIS_PASSWORD: SPRING_DATA_REDIS_PASSWORD

- declares: database
  with: [postgresql-]
  env:
    SPRING_DATASOURCE_URL: jdbc:postgresql://$(PGHOST):$(PGPORT)/$(PGDATABASE)
    SPRING_DATASOURCE_USERNAME: $(PGUSER)
    SPRING_DATASOURCE_PASSWORD: $(PGPASSWORD)

- uses: mariadb
  with: [mysql-connector-]
  env:
    SPRING_DATASOURCE_URL: jdbc:mysql://$(MYSQL_HOST):$(MYSQL_PORT)/$(MYSQL_DATABASE)
    SPRING_DATASOURCE_USERNAME: $(MYSQL_USER)
    SPRING_DATASOURCE_PASSWORD: $(MYSQL_PASSWORD)

- uses: mariadb
  with: [mariadb-java-client-]
  without: [mysql-connector-]
  env:
    SPRING_DATASOURCE_URL: jdbc:mariadb://$(MYSQL_HOST):$(MYSQL_PORT)/$(MYSQL_DATABASE)
    SPRING_DATASOURCE_USERNAME: $(MYSQL_USER)
    SPRING_DATASOURCE_PASSWORD: $(MYSQL_PASSWORD)

# Baomidou's dynamic-datasource ignores Spring's own properties. Its primary data source is named master by default.
- with: [dynamic-datasource-]
  copies:
    SPRING_DATASOURCE_DYNAMIC_DATASOURCE_MASTER_URL: SPRING_DATASOURCE_URL
    SPRING_DATASOURCE_DYNAMIC_DATASOURCE_MASTER_USERNAME: SPRING_DATASOURCE_USERNAME
    SPRING_DATASOURCE_DYNAMIC_DATASOURCE_MASTER_PASSWORD: SPRING_DATASOURCE_PASSWORD

- uses: kafka
  env:
    SPRING_KAFKA_BOOTSTRAPSERVERS: $(KAFKA_BOOTSTRAP_SERVERS)
    SPRING_KAFKA_PROPERTIES_SECURITY_PROTOCOL: $(KAFKA_SECURITY_PROTOCOL)
    SPRING_KAFKA_PROPERTIES_SASL_MECHANISM: $(KAFKA_SASL_MECHANISM)
    SPRING_KAFKA_PROPERTIES_SASL_JAAS_CONFIG: $(KAFKA_SASL_JAAS_CONFIG)
