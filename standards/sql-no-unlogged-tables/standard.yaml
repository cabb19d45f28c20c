version: 1
level: must
category: data
scope: Migration
title:
  en: Tables are logged
  zh: 表必须记录 WAL
rationale:
  en: Unlogged tables are not replicated or backed up, and are empty after a failover.
  zh: 非日志表不会被复制或备份，故障切换后内容为空。
remedy:
  en: Remove UNLOGGED. Keep disposable data in the cache.
  zh: 去掉 UNLOGGED。可丢弃的数据应放在缓存中。
