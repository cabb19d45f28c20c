version: 4
level: should
category: data
scope: Migration
title:
  en: Constraints on live tables are added as NOT VALID
  zh: 在用表的约束应以 NOT VALID 添加
rationale:
  en: Otherwise PostgreSQL scans the whole table while it blocks writes.
  zh: 否则 PostgreSQL 会在阻塞写入的同时扫描全表。
remedy:
  en: Add NOT VALID, and run VALIDATE CONSTRAINT in a later migration. Before SET NOT NULL, add and validate CHECK (column IS NOT NULL) in that way. ATTACH PARTITION needs such a check for the bounds of the partition, and can then be waived.
  zh: 加上 NOT VALID，并在之后的迁移中执行 VALIDATE CONSTRAINT。执行 SET NOT NULL 之前，先以同样方式添加并验证 CHECK (列 IS NOT NULL)。ATTACH PARTITION 需要针对分区边界的同类约束，之后可申请豁免。
