version: 1
level: must
category: api
scope: OpenApi
title:
  en: POST operations require an idempotency key
  zh: POST 操作必须要求幂等键
rationale:
  en: Clients retry after a timeout or a failover. Without a key, the retry repeats the transaction.
  zh: 客户端会在超时或故障切换后重试。没有幂等键时，重试会造成重复交易。
remedy:
  en: Require the header Idempotency-Key, and return the first result for a repeated key.
  zh: 要求 Idempotency-Key 请求头，并对重复的键返回首次结果。
