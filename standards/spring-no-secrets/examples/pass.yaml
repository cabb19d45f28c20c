info:
  version: @project.version@
spring:
  datasource:
    password: ${DB_PASSWORD:${PGPASSWORD}}
  data.redis.url: redis://shop:${REDIS_PASSWORD}@cache
