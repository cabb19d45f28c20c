version: 2
level: must
category: data
scope: Migration
title:
  en: Indexes on live tables are built concurrently
  zh: 在用表的索引必须并发创建
rationale:
  en: A plain build blocks writes until it ends. A concurrent build fails inside a transaction.
  zh: 普通建索引在完成前会阻塞写入，而并发建索引不能在事务中执行。
remedy:
  en: "Put CREATE INDEX CONCURRENTLY IF NOT EXISTS into its own migration, with the line `-- dujiang: no-transaction`. Add a key with USING INDEX. Drop, reindex and detach concurrently too."
  zh: "将 CREATE INDEX CONCURRENTLY IF NOT EXISTS 单独放入一个迁移，并加上一行 `-- dujiang: no-transaction`。用 USING INDEX 添加键；删除索引、重建索引和分离分区同样应并发执行。"
