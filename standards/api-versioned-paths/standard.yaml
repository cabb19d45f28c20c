version: 1
level: must
category: api
scope: OpenApi
title:
  en: API paths contain a major version
  zh: API 路径必须包含主版本号
rationale:
  en: An incompatible change needs a new version beside the old one.
  zh: 不兼容的变更需要与旧版本并存的新版本。
remedy:
  en: Put the operation below a prefix such as /v1/.
  zh: 将操作放在 /v1/ 之类的前缀下。
