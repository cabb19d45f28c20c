version: 1
level: must
category: api
scope: OpenApi
title:
  en: Operations are deprecated before they are removed
  zh: 操作必须先弃用再删除
rationale:
  en: Subscribers fail as soon as an operation disappears.
  zh: 操作一旦消失，订阅方会立即出错。
remedy:
  en: "Mark it `deprecated` in one release, and remove it in a later one."
  zh: "先在一个版本中标记 `deprecated`，在之后的版本中删除。"
