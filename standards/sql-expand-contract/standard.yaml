version: 3
level: must
category: data
scope: Migration
title:
  en: Incompatible changes are contract migrations
  zh: 不兼容的变更必须放在收缩迁移中
rationale:
  en: The previous release still runs during a rollout and after a rollback, and uses the old schema.
  zh: 发布期间和回滚之后，上一版本仍在运行并使用旧表结构。
remedy:
  en: "Move the statement to a migration with the line `-- dujiang: contract`, which runs after the rollout is final."
  zh: "将该语句移入带有 `-- dujiang: contract` 的迁移，它在发布最终完成后执行。"
