version: 1
level: should
category: security
scope: Application
zones: [dmz]
title:
  en: Applications in the DMZ accept at most 8 MiB per request
  zh: DMZ 应用的请求体不超过 8 MiB
rationale:
  en: Large bodies let an anonymous client exhaust memory and bandwidth.
  zh: 过大的请求体使匿名客户端能够耗尽内存和带宽。
remedy:
  en: "Lower `limits.body_bytes`, and upload large files in parts."
  zh: "降低 `limits.body_bytes`，大文件应分片上传。"
