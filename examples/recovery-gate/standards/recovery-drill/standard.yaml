version: 1
level: must
category: resilience
scope: Promotion
zones: [dmz, internal]
title:
  en: A production release has survived the loss of a data center
  zh: 生产版本须通过数据中心故障演练
rationale:
  en: Replicas do not protect the data that a program keeps in memory or in local files. Only a drill finds such data.
  zh: 副本无法保护程序保存在内存或本地文件中的数据，只有演练才能发现这类数据。
remedy:
  en: "Add `recovery_drill` to a dev/test stage of the pipeline, and promote the release to that stage first."
  zh: "在流水线的开发测试阶段添加 `recovery_drill`，并先将该版本晋级到该阶段。"
