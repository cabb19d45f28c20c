version: 1
level: must
category: resilience
scope: BackupRepository
title:
  en: Repositories keep at least two full backups
  zh: 备份仓库至少保留两份全量备份
rationale:
  en: With one full backup, a single damaged file leaves nothing to restore.
  zh: 只保留一份全量备份时，一个文件损坏就无法恢复。
remedy:
  en: "Set `schedule.retention` to 2 or more."
  zh: "将 `schedule.retention` 设为 2 或以上。"
