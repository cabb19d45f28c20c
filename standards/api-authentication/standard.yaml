version: 1
level: must
category: api
scope: OpenApi
title:
  en: Every operation requires authentication
  zh: 每个操作都必须认证
rationale:
  en: An operation that is public by omission exposes customer data.
  zh: 因疏漏而公开的操作会泄露客户数据。
remedy:
  en: "Add a `security` requirement to the document or the operation."
  zh: "为文档或该操作添加 `security` 要求。"
