version: 1
level: must
category: technology
scope: Application
title:
  en: Applications use no retired runtime
  zh: 应用不得使用已淘汰的运行时
rationale:
  en: The group provides security updates and on-call support only for Java, Python 3, Node.js and native programs.
  zh: 集团只为 Java、Python 3、Node.js 和原生程序提供安全更新和值班支持。
remedy:
  en: Port the application, or request a waiver with a migration plan.
  zh: 迁移该应用，或附迁移计划申请豁免。
