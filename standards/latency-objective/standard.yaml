version: 1
level: should
category: observability
scope: Application
title:
  en: The latency objective is at most one second
  zh: 延迟目标不超过一秒
rationale:
  en: A lax objective silences the alerts that would report a slow service.
  zh: 过于宽松的目标会使服务变慢时不再告警。
remedy:
  en: "Lower `slo.threshold_ms` to 1000 or less."
  zh: "将 `slo.threshold_ms` 降至 1000 以内。"
