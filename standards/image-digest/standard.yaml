version: 1
level: must
category: technology
scope: Application
zones: [dmz, internal]
title:
  en: Production images are pinned by digest
  zh: 生产镜像必须以摘要固定
rationale:
  en: A tag can be moved, so what runs may differ from what was tested and approved.
  zh: 标签可以被移动，实际运行的内容可能与测试和审批的内容不同。
remedy:
  en: "Refer to the image as NAME@sha256:DIGEST."
  zh: "以 NAME@sha256:DIGEST 的形式引用镜像。"
