version: 1
level: must
category: resilience
scope: Application
zones: [dmz, internal]
title:
  en: Production applications run in at least two data centers
  zh: 生产应用至少部署在两个数据中心
rationale:
  en: The loss of one data center must not stop a service.
  zh: 单个数据中心故障不得导致服务中断。
remedy:
  en: "List at least two `data_centers`, or omit the field in dujiang.yaml to use all of them."
  zh: "在 `data_centers` 中至少列出两个数据中心，或在 dujiang.yaml 中省略该字段以使用全部数据中心。"
