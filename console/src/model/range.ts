/** Parses the time range in a URL: `last=1h`, or `from` and `to`. */

/** Times in milliseconds. */
export interface TimeRange {
  from: number;
  to: number;
  /** The duration of a range that ends now; `null` for an absolute range. */
  last: string | null;
}

export const RANGE_PRESETS = ['15m', '1h', '6h', '1d', '7d'] as const;
const DEFAULT = '1h';

const UNITS: Partial<Record<string, number>> = { s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/** Converts a duration such as `90m` to milliseconds; `null` if invalid. */
function parseDuration(text: string): number | null {
  const [, count = '', unit = ''] = /^([1-9]\d{0,4})([smhd])$/.exec(text) ?? [];
  return count ? Number(count) * (UNITS[unit] ?? 0) : null;
}

/** Falls back to the last hour for missing or invalid parameters. */
export function parseRange(query: URLSearchParams, now: number): TimeRange {
  const [from, to] = [Date.parse(query.get('from') ?? ''), Date.parse(query.get('to') ?? '')];
  if (from < to) return { from, to, last: null };
  const requested = query.get('last') ?? DEFAULT;
  const length = parseDuration(requested);
  return length === null
    ? { from: now - (parseDuration(DEFAULT) ?? 0), to: now, last: DEFAULT }
    : { from: now - length, to: now, last: requested };
}

/** The query parameters of an absolute range. */
export const absoluteRange = (from: number, to: number) => ({
  last: '',
  from: new Date(from).toISOString(),
  to: new Date(to).toISOString(),
});
