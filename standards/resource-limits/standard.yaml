version: 1
level: must
category: resilience
scope: Application
title:
  en: Applications have CPU and memory limits
  zh: 应用必须设置 CPU 和内存上限
rationale:
  en: An instance without limits can starve the other tenants of its host.
  zh: 没有上限的实例可能耗尽同一主机上其他租户的资源。
remedy:
  en: "Set `cpu_millis` and `memory_mib`."
  zh: "设置 `cpu_millis` 和 `memory_mib`。"
