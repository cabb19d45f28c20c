version: 1
level: must
category: api
scope: OpenApi
title:
  en: Requests that were valid stay valid
  zh: 原本有效的请求必须保持有效
rationale:
  en: Existing clients send what was published, with the credentials that they have.
  zh: 现有客户端按已发布的定义、使用已有凭据发送请求。
remedy:
  en: Keep accepting it and make new input optional, or publish a new major version.
  zh: 继续接受原有输入并将新增输入设为可选，或发布新的主版本。
