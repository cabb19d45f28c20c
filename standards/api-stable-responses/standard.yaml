version: 1
level: must
category: api
scope: OpenApi
title:
  en: Responses keep their fields, types and ranges
  zh: 响应的字段、类型和取值范围必须保持兼容
rationale:
  en: Clients read the fields that were published.
  zh: 客户端依赖已发布的字段。
remedy:
  en: Keep it, or publish the change as a new major version.
  zh: 予以保留，或将变更发布为新的主版本。
