version: 3
level: must
category: security
scope: SpringConfig
zones: [dmz, internal]
title:
  en: Spring's debugging features are off in production
  zh: 生产环境不得开启 Spring 调试功能
rationale:
  en: They expose stack traces, heap dumps with customer data, and a database console.
  zh: 这些功能会暴露堆栈、含客户数据的堆转储以及数据库控制台。
remedy:
  en: Remove the property, or move it to the profile dev, local or test, and do not activate or store that profile in production.
  zh: 删除该配置项，或将其移至 dev、local 或 test 配置，且不要在生产环境中激活或保存该配置。
