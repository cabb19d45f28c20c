version: 1
level: must
category: technology
scope: Licenses
title:
  en: Dependencies have no network-copyleft or non-commercial license
  zh: 依赖不得使用网络传染性或非商业许可证
rationale:
  en: These licenses would oblige the bank to publish its source, or forbid its use.
  zh: 此类许可证会要求银行公开源代码，或禁止商业使用。
remedy:
  en: Replace the component, or obtain a commercial license and a waiver.
  zh: 替换该组件，或取得商业许可并申请豁免。
