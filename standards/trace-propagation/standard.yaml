version: 1
level: must
category: observability
scope: Application
title:
  en: Applications propagate trace context and baggage
  zh: 应用必须传递追踪上下文和 baggage
rationale:
  en: Traces end at a service that drops the context, and a customer in a canary would change versions between services.
  zh: 丢弃上下文的服务会使链路中断，灰度客户也会在服务之间切换版本。
remedy:
  en: Remove OTEL_PROPAGATORS, or list tracecontext and baggage in it.
  zh: 删除 OTEL_PROPAGATORS，或在其中列出 tracecontext 和 baggage。
