version: 2
level: must
category: data
scope: Migration
title:
  en: New required columns have a default
  zh: 新增的非空列必须有默认值
rationale:
  en: Existing rows and the previous release supply no value.
  zh: 已有数据行和上一版本都不会提供该列的值。
remedy:
  en: Add a DEFAULT, or allow NULL until a contract migration.
  zh: 加上 DEFAULT，或在收缩迁移之前允许 NULL。
