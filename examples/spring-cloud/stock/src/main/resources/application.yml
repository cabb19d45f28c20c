server:
  port: 8082

spring:
  application:
    name: stock
  config:
    import:
      - optional:nacos:shop.yaml
      - optional:nacos:stock.yaml
  cloud:
    nacos:
      server-addr: 127.0.0.1:8848
  datasource:
    url: jdbc:postgresql://localhost:5432/stock
    username: shop
    hikari:
      maximum-pool-size: 4
  kafka:
    bootstrap-servers: localhost:9092
    consumer:
      group-id: stock
      auto-offset-reset: earliest
