version: 1
level: must
category: api
scope: OpenApi
title:
  en: Existing operations get no new required input
  zh: 已有操作不得新增必填输入
rationale:
  en: Existing clients do not send it, so their requests would be rejected.
  zh: 现有客户端不会发送该输入，其请求将被拒绝。
remedy:
  en: Make it optional with a default, or publish a new major version.
  zh: 改为带默认值的可选输入，或发布新的主版本。
