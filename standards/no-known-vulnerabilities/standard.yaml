version: 1
level: must
category: security
scope: Vulnerabilities
title:
  en: Dependencies have no known serious vulnerability
  zh: 依赖不得存在已知的严重漏洞
rationale:
  en: Published vulnerabilities are exploited within days. One without a rating counts as serious.
  zh: 已公开的漏洞数日内即会被利用。未评级的漏洞按严重处理。
remedy:
  en: Upgrade to a version that the advisory lists as fixed.
  zh: 升级到漏洞公告所列的修复版本。
