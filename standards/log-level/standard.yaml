version: 1
level: should
category: observability
scope: Application
zones: [dmz, internal]
title:
  en: Production applications log at the level info or warn
  zh: 生产应用的日志级别应为 info 或 warn
rationale:
  en: Debug logs contain customer data and fill the log store. Without logs, an incident cannot be analyzed.
  zh: 调试日志包含客户数据并会占满日志存储，而关闭日志则无法分析故障。
remedy:
  en: Set the level to info or warn.
  zh: 将级别设为 info 或 warn。
