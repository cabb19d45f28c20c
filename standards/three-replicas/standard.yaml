version: 1
level: should
category: resilience
scope: Unit
zones: [dmz, internal]
title:
  en: Production databases have three replicas
  zh: 生产数据库应有三个副本
rationale:
  en: A synchronous unit with two replicas stops accepting writes when either is lost.
  zh: 只有两个副本的同步单元，任一副本故障都会停止写入。
remedy:
  en: "List three data centers in `replicas`."
  zh: "在 `replicas` 中列出三个数据中心。"
