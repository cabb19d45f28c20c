version: 1
level: must
category: security
scope: FlowRule
zones: [dmz, internal]
title:
  en: Flow rules do not open administration or database ports
  zh: 访问规则不得开放管理端口或数据库端口
rationale:
  en: An intruder in one environment would reach the shells and data of the next.
  zh: 入侵某一环境的攻击者将可直接访问下一环境的命令行和数据。
remedy:
  en: "Publish an API instead. Administrators use `dujiang machine exec`, which is audited."
  zh: "改为发布 API。管理员应使用有审计记录的 `dujiang machine exec`。"
