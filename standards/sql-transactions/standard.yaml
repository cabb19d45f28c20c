version: 1
level: must
category: data
scope: Migration
title:
  en: A migration is one short transaction
  zh: 一个迁移必须是一个短事务
rationale:
  en: The platform begins and commits the transaction, which keeps every lock until it ends.
  zh: 事务由平台开启和提交，其中的锁会一直持有到事务结束。
remedy:
  en: Remove BEGIN and COMMIT, and move backfills and validations to a migration of their own.
  zh: 去掉 BEGIN 和 COMMIT，并将回填和校验放入单独的迁移。
