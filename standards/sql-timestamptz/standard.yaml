version: 1
level: should
category: data
scope: Migration
title:
  en: Timestamps have a time zone
  zh: 时间戳应带时区
rationale:
  en: "A timestamp without a time zone changes its meaning with the session's settings."
  zh: 不带时区的时间戳，其含义随会话设置而变化。
remedy:
  en: Use timestamptz.
  zh: 使用 timestamptz。
