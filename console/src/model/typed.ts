/** Reads numbers, dates and times as users type or paste them, also with a Chinese input method. */

/** Turns full-width characters into ASCII, and removes invisible ones. */
const normalize = (text: string) => text.normalize('NFKC').replace(/\p{Cf}/gu, '').replaceAll('。', '.').trim();

/** A comma or a space is accepted only between groups of three digits, because `1,5` could mean 1.5 or 15. */
const DECIMAL = /^([+-]?)(?=\.?\d)(\d*|\d{1,3}(?:[, ]\d{3})+)(?:\.(\d*))? ?([万亿]?)$/;
const POWERS_OF_TEN: Record<string, number> = { 万: 4, 亿: 8 };

/** Returns a plain decimal string, without rounding: `1.5万` gives `15000`. */
export function readDecimal(text: string): string | undefined {
  const [matched, sign, whole = '', fraction = '', multiple = ''] = DECIMAL.exec(normalize(text)) ?? [];
  if (!matched) return undefined;

  const shift = POWERS_OF_TEN[multiple] ?? 0;
  const integer = BigInt(whole.replace(/\D/g, '') + fraction.slice(0, shift).padEnd(shift, '0'));
  const rest = fraction.slice(shift);
  return `${sign === '-' ? '-' : ''}${integer}${rest && `.${rest}`}`;
}

const DATE = /^(\d{4}) ?[-/.年] ?(\d\d?)(?: ?[-/.月] ?(\d\d?) ?[日号]?| ?月?$)/;
const COMPACT_DATE = /^(\d{4})(\d\d)(\d\d)?(?!\d)/;
const CLOCK = /^T? *(上午|下午|晚上)? ?(\d\d?)(?:[:时点](?:(\d\d?)(?:[:分](?:(\d\d?)(\.\d+)?秒?)?)?)?)$/;
const ZONE = / ?(?:Z|UTC|(?:UTC)?([+-])(\d\d?)(?::?(\d\d))?)$/;

/** Splits a date that exists in the calendar from the text after the date. `day` is absent for a month. */
function splitDate(text: string) {
  const [matched, ...parts] = DATE.exec(text) ?? COMPACT_DATE.exec(text) ?? [];
  const [year = 0, month = 0, day] = parts.map((part) => (part === undefined ? undefined : Number(part)));
  const date = new Date(Date.UTC(year, month - 1, day ?? 1));
  const exists = date.getUTCFullYear() === year && date.getUTCMonth() === month - 1;
  return matched && exists ? { iso: date.toISOString().slice(0, day ? 10 : 7), isDay: !!day, rest: text.slice(matched.length).trim() } : undefined;
}

/** Returns a month or a day in ISO 8601: `2027年1月` gives `2027-01`. */
export function readPeriod(text: string): string | undefined {
  const date = splitDate(normalize(text));
  return date?.rest === '' ? date.iso : undefined;
}

/** Like `readPeriod`, but a month is not enough. */
export const readDay = (text: string) => (splitDate(normalize(text))?.isDay ? readPeriod(text) : undefined);

const pad = (digits: string | number) => String(digits).padStart(2, '0');

/** Returns an instant in ISO 8601. Without a zone the text is local time, and without a time of day it is midnight. */
export function readTime(text: string): string | undefined {
  const date = splitDate(normalize(text));
  if (!date?.isDay) return undefined;

  const [zone = '', sign = '+', zoneHours = '0', zoneMinutes = '0'] = ZONE.exec(date.rest) ?? [];
  const clock = date.rest.slice(0, date.rest.length - zone.length) || '0:0';
  const [matched, half, hour = '', minute = '0', second = '0', fraction = ''] = CLOCK.exec(clock) ?? [];
  // Both 上午12点 and 晚上12点 can mean either end of a day.
  if (!matched || (half && half !== '下午' && Number(hour) === 12)) return undefined;

  const hours = Number(hour) + (half && half !== '上午' && Number(hour) < 12 ? 12 : 0);
  const offset = zone && `${sign}${pad(zoneHours)}:${pad(zoneMinutes)}`;
  const time = new Date(`${date.iso}T${pad(hours)}:${pad(minute)}:${pad(second)}${fraction}${offset}`);
  if (Number.isNaN(time.getTime())) return undefined;

  // A Date has only milliseconds, and a database can be restored to a microsecond.
  return time.toISOString().replace(/\.\d+Z$/, `${fraction}Z`);
}
