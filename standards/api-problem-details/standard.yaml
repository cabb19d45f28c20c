version: 1
level: should
category: api
scope: OpenApi
title:
  en: Errors are problem documents (RFC 9457)
  zh: 错误响应应使用 RFC 9457 问题文档
rationale:
  en: One error format lets every channel show and classify errors in the same way.
  zh: 统一的错误格式使各渠道能以相同方式展示和归类错误。
remedy:
  en: Describe error responses with the media type application/problem+json.
  zh: 用 application/problem+json 媒体类型描述错误响应。
