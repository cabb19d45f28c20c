version: 1
level: must
category: security
scope: Application
zones: [dmz, internal]
title:
  en: Production applications do not run in debug mode
  zh: 生产应用不得开启调试模式
rationale:
  en: Debug modes expose stack traces, customer data and often a remote shell.
  zh: 调试模式会暴露堆栈、客户数据，甚至远程命令入口。
remedy:
  en: Remove the debug variable or argument.
  zh: 删除调试变量或参数。
