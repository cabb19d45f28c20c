version: 2
level: must
category: data
scope: Migration
title:
  en: Changes of live tables have a lock timeout
  zh: 变更在用表必须设置锁超时
rationale:
  en: A statement that waits for an exclusive lock blocks every later query on its table.
  zh: 等待排他锁的语句会阻塞该表上后续的所有查询。
remedy:
  en: "Put SET lock_timeout = '2s'; before the statement. It may be at most a minute."
  zh: "在该语句之前加入 SET lock_timeout = '2s';，最长一分钟。"
