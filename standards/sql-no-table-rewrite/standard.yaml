version: 2
level: must
category: data
scope: Migration
title:
  en: Live tables are not rewritten
  zh: 不得重写在用表
rationale:
  en: A rewrite blocks reads and writes until it has copied every row.
  zh: 重写表在复制完所有行之前会阻塞读写。
remedy:
  en: Add a column without a volatile default, and fill it in batches. A change of type that only raises a length limit rewrites nothing, and can be waived.
  zh: 新增不带易变默认值的列，再分批回填。仅放宽长度限制的类型变更不会重写表，可申请豁免。
