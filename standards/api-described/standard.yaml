version: 1
level: should
category: ownership
scope: Api
title:
  en: Published APIs have an OpenAPI document
  zh: 已发布的 API 应提供 OpenAPI 文档
rationale:
  en: Consumers need the contract, and the API standards cannot be checked without it.
  zh: 调用方需要接口契约，没有它也无法检查 API 规范。
remedy:
  en: "Add `openapi` to the API."
  zh: "为该 API 添加 `openapi`。"
