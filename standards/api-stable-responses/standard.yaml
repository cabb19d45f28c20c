version: 1
level: must
category: api
scope: OpenApi
title:
  en: Response fields keep their names and types
  zh: 响应字段的名称和类型必须保持不变
rationale:
  en: Clients read the fields that were published.
  zh: 客户端依赖已发布的字段。
remedy:
  en: Keep it, or publish the change as a new major version.
  zh: 予以保留，或将变更发布为新的主版本。
