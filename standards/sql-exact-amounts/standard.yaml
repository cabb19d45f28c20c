version: 3
level: must
category: data
scope: Migration
title:
  en: Amounts have an exact type
  zh: 金额必须使用精确类型
rationale:
  en: Floating point loses fractions of a fen, and the money type depends on the locale.
  zh: 浮点数会产生舍入误差，money 类型则依赖区域设置。
remedy:
  en: Use bigint for minor units, or numeric.
  zh: 使用以最小货币单位计的 bigint，或 numeric。
