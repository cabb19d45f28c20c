version: 1
level: must
category: resilience
scope: Unit
zones: [dmz, internal]
title:
  en: Production databases replicate synchronously
  zh: 生产数据库必须同步复制
rationale:
  en: With asynchronous replication, a failover loses acknowledged transactions.
  zh: 异步复制在故障切换时会丢失已确认的事务。
remedy:
  en: "Set `durability: synchronous`."
  zh: "设置 `durability: synchronous`。"
