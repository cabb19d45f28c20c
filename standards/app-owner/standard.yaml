version: 1
level: must
category: ownership
scope: Application
title:
  en: Every application has an owning team
  zh: 每个应用都必须有负责团队
rationale:
  en: Alerts, findings and approvals need someone who is responsible.
  zh: 告警、检查结果和审批都需要有明确的责任方。
remedy:
  en: "Set `owner` to the name of the team."
  zh: "将 `owner` 设为团队名称。"
