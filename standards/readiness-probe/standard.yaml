version: 1
level: must
category: resilience
scope: Application
title:
  en: Applications have a readiness probe
  zh: 应用必须提供就绪探针
rationale:
  en: A process accepts connections before it can serve. Without a probe, a rollout sends customers to an instance that fails.
  zh: 进程在具备服务能力之前就会接受连接。没有探针时，发布会把客户请求发往无法服务的实例。
remedy:
  en: "Set `probe` to a path that returns 200 once the instance can serve."
  zh: "将 `probe` 设为实例可服务时返回 200 的路径。"
