server:
  port: 8080

spring:
  application:
    name: gateway
  cloud:
    nacos:
      server-addr: 127.0.0.1:8848
    gateway.server.webflux:
      routes:
        - id: orders
          uri: lb://orders
          predicates: [Path=/orders/**]
        - id: stock
          uri: lb://stock
          predicates: [Path=/stock/**]
