/** Locale-independent formatting of numbers, sizes and times. */

/** Rounds for display: `0.31`, `4.2`, `152`. */
export function formatNumber(value: number): string {
  if (value === 0) return '0';
  if (value < 1) return value.toFixed(2);
  return value < 10 ? value.toFixed(1) : Math.round(value).toLocaleString('en').replaceAll(',', ' ');
}

/** Creates a formatter of milliseconds with these unit suffixes. */
export function durationFormatter(suffixes: [second: string, minute: string, hour: string, day: string]) {
  const [second, minute, hour, day] = suffixes;
  return (ms: number): string => {
    const seconds = Math.max(0, ms) / 1_000;
    if (seconds < 10) return `${formatNumber(seconds)}${second}`;
    if (seconds < 120) return `${Math.floor(seconds)}${second}`;
    if (seconds < 7_200) return `${Math.floor(seconds / 60)}${minute}`;
    if (seconds < 172_800) return `${Math.floor(seconds / 3_600)}${hour}`;
    return `${Math.floor(seconds / 86_400)}${day}`;
  };
}

const SIZES = ['B', 'KiB', 'MiB', 'GiB', 'TiB'];

/** Rounds down to a tenth of a binary unit, like the CLI. */
export function formatBytes(count: number): string {
  const step = Math.min(SIZES.length - 1, count < 1 ? 0 : Math.floor(Math.log2(count) / 10));
  return `${step === 0 ? Math.floor(count) : Math.floor((10 * count) / 1024 ** step) / 10} ${SIZES[step]}`;
}

/** Formats a ratio with up to four decimals: `99.995%`. */
export function formatPercent(ratio: number): string {
  return `${(ratio * 100).toFixed(4).replace(/\.?0+$/, '')}%`;
}

const pad = (value: number) => String(value).padStart(2, '0');

/** Local time of day: `16:20:31`. */
export function formatClock(iso: string): string {
  const at = new Date(iso);
  return [at.getHours(), at.getMinutes(), at.getSeconds()].map(pad).join(':');
}

function day(at: Date): string {
  return `${at.getFullYear()}-${pad(at.getMonth() + 1)}-${pad(at.getDate())}`;
}

/** Local time, with the date unless it is today. */
export function formatTime(iso: string, now = Date.now()): string {
  const date = day(new Date(iso));
  return date === day(new Date(now)) ? formatClock(iso) : `${date} ${formatClock(iso)}`;
}

/** Formats milliseconds as signed seconds: `+0.041`. */
export function formatOffset(ms: number): string {
  return `+${(ms / 1_000).toFixed(3)}`;
}

const SI_PREFIXES = ['', 'k', 'M', 'G', 'T', 'P'];

/** Three significant digits with an SI prefix: `1.25k`. */
export function formatCompact(value: number): string {
  const size = Math.abs(value);
  if (size >= 1e18) return value.toExponential(1);
  const step = size < 1_000 ? 0 : Math.floor(Math.log10(size) / 3 + 1e-9);
  return `${Number((value / 1_000 ** step).toPrecision(3))}${SI_PREFIXES[step]}`;
}

/** Like `formatTime`, with milliseconds. */
export function formatTimestamp(iso: string, now = Date.now()): string {
  return `${formatTime(iso, now)}.${String(new Date(iso).getMilliseconds()).padStart(3, '0')}`;
}

/** Local time with its date: `2026-12-18 16:20:31`. */
export const formatDateTime = (iso: string) => `${day(new Date(iso))} ${formatClock(iso)}`;

/** The browser's time zone at a time: `UTC+8`. */
export function formatZone(iso: string): string {
  const minutes = -new Date(iso).getTimezoneOffset();
  const [hours, rest] = [Math.trunc(Math.abs(minutes) / 60), Math.abs(minutes) % 60];
  return minutes === 0 ? 'UTC' : `UTC${minutes < 0 ? '-' : '+'}${hours}${rest ? `:${pad(rest)}` : ''}`;
}

/** In this order: a suggested command, the value of an option, and any other time in UTC. */
const COMMAND_OR_TIME = /`[^`]*`|--[\w-]+[ =]\S+|(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(\.\d+)?Z/g;

/** Shows the times in a message as local times. A time stays as it is where the user would copy it into a command. */
export function withLocalTimes(message: string): string {
  return message.replaceAll(COMMAND_OR_TIME, (match, time, fraction = '') =>
    time && Date.parse(match) ? `${formatDateTime(match)}${fraction} ${formatZone(match)}` : match,
  );
}
