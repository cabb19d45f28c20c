server:
  port: 8083

spring:
  application:
    name: pricing

dubbo:
  application:
    qos-enable: false
  registry:
    address: nacos://127.0.0.1:8848
  protocols:
    dubbo: { name: dubbo, port: 20880 }
    tri: { name: tri, port: 50051 }
