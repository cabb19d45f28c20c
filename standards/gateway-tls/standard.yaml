version: 1
level: must
category: security
scope: DataCenter
title:
  en: Gateways serve only TLS
  zh: 网关只提供 TLS 服务
rationale:
  en: Plain HTTP exposes credentials and customer data to the network.
  zh: 明文 HTTP 会在网络上暴露凭据和客户数据。
remedy:
  en: "Remove `gateway.plain_http`."
  zh: "删除 `gateway.plain_http`。"
