version: 1
level: should
category: security
scope: Subscription
title:
  en: External consumers are limited to 1,000 requests per second
  zh: 外部调用方限流不超过每秒 1000 次
rationale:
  en: A leaked API key must not be able to overload the core.
  zh: API 密钥泄露后不应足以压垮核心系统。
remedy:
  en: "Lower `requests_per_second`, or request a waiver with the result of a load test."
  zh: "降低 `requests_per_second`，或附压测结果申请豁免。"
