spring:
  datasource:
    password: ${PGPASSWORD:example}
