version: 1
level: may
category: ownership
scope: Tenant
title:
  en: Tenants have a monthly budget
  zh: 租户可设置月度预算
rationale:
  en: Without a budget, no alert reports unexpected costs before the invoice.
  zh: 没有预算时，出账之前不会有告警提示异常费用。
remedy:
  en: "Set `budget`."
  zh: "设置 `budget`。"
