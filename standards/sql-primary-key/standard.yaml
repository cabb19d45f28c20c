version: 3
level: must
category: data
scope: Migration
title:
  en: Tables have a primary key
  zh: 表必须有主键
rationale:
  en: Major upgrades and splits use logical replication, which identifies rows by their key.
  zh: 大版本升级和单元拆分使用逻辑复制，依靠主键识别行。
remedy:
  en: Add a PRIMARY KEY to the table definition. Replace a key within one migration.
  zh: 在表定义中加入 PRIMARY KEY。更换主键须在同一个迁移中完成。
