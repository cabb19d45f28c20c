version: 1
level: must
category: data
scope: Migration
title:
  en: A migration without a transaction has one statement
  zh: 非事务迁移只能包含一条语句
rationale:
  en: PostgreSQL runs statements that arrive together in one transaction, in which a concurrent index build fails.
  zh: PostgreSQL 会在同一事务中执行一起发送的多条语句，并发建索引将因此失败。
remedy:
  en: Give each statement a migration of its own.
  zh: 将每条语句放入单独的迁移。
