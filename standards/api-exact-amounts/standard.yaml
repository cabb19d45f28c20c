version: 2
level: must
category: api
scope: OpenApi
title:
  en: Amounts are integers or strings
  zh: 金额必须是整数或字符串
rationale:
  en: Many JSON parsers read a number with a fraction as binary floating point, which cannot represent 0.01.
  zh: 许多 JSON 解析器把小数读作二进制浮点数，无法精确表示 0.01。
remedy:
  en: Use an integer of minor units, or a decimal string.
  zh: 使用以最小货币单位计的整数，或十进制字符串。
