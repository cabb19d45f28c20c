version: 1
level: should
category: resilience
scope: Application
title:
  en: Requests time out within two minutes
  zh: 请求超时不超过两分钟
rationale:
  en: Long requests delay every drain, rollout and switchover, and hide a stalled dependency.
  zh: 长时间请求会拖延排空、发布和切换，并掩盖依赖方的停滞。
remedy:
  en: "Lower `limits.timeout_s` to 120 or less. Return 202 for long work, and let clients poll."
  zh: "将 `limits.timeout_s` 降至 120 以内。耗时任务应返回 202，由客户端轮询。"
