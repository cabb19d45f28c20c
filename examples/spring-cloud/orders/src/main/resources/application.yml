server:
  port: 8081

spring:
  application:
    name: orders
  config:
    import:
      - optional:nacos:shop.yaml
      - optional:nacos:orders.yaml
  cloud:
    nacos:
      server-addr: 127.0.0.1:8848
    loadbalancer:
      retry:
        enabled: false
  datasource:
    url: jdbc:postgresql://localhost:5432/orders
    username: shop
    hikari:
      maximum-pool-size: 4
  kafka:
    bootstrap-servers: localhost:9092

dubbo:
  application:
    qos-enable: false
  registry:
    address: nacos://127.0.0.1:8848
  consumer:
    check: false
    retries: 0
    timeout: 30000
