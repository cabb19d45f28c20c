/** Exact arithmetic on decimal strings, and the chart of daily costs. */
import type { CostReport, InvoiceLine } from '../api/generated';
import type { ChartStyle } from './chart';

export const METERS = ['cpu', 'memory', 'storage', 'instance', 'database', 'address', 'balancer'] as const;

/** More decimal places than the server sends. */
const SCALE = 24;

function parse(amount: string): bigint {
  const [whole = '', fraction = ''] = amount.split('.');
  return BigInt(whole + fraction.padEnd(SCALE, '0').slice(0, SCALE));
}

export const compareAmounts = (a: string, b: string) => Math.sign(Number(parse(a) - parse(b)));

/** The sum of amounts that have two decimal places. */
const sumAmounts = (amounts: string[]) => formatScaled(amounts.reduce((sum, amount) => sum + parse(amount), 0n)).replaceAll(',', '');

/** A report whose total and meters are the sums of its rounded lines, as in an invoice, so that every figure on a page adds up. */
export function asInvoiced(report: CostReport): CostReport {
  const sum = (lines: InvoiceLine[]) => sumAmounts(lines.map(({ amount }) => amount));
  const lines = report.lines ?? [];
  return { ...report, total: sum(lines), meters: Object.fromEntries(METERS.map((name) => [name, sum(lines.filter(({ meter }) => meter === name))])) };
}

/** Rounds half away from zero, and groups thousands: `1,234.50`. */
export const formatAmount = (amount: string, places = 2) => formatScaled(parse(amount), places);

function formatScaled(scaled: bigint, places = 2): string {
  const [step, unit] = [10n ** BigInt(SCALE - places), 10n ** BigInt(places)];
  const rounded = ((scaled < 0n ? -scaled : scaled) + step / 2n) / step;
  const sign = scaled < 0n && rounded > 0n ? '-' : '';
  return `${sign}${(rounded / unit).toLocaleString('en')}.${String(rounded % unit).padStart(places, '0')}`;
}

export const formatMoney = (amount: string, currency: string, places = 2) => `${formatAmount(amount, places)} ${currency}`.trim();

/** Costs are reported by environment, and by `applications/ID` for a share of another owner's application. Returns that ID. */
export const sharedApplication = (costScope: string) => /^applications\/([^/]+)$/.exec(costScope)?.[1];

/** The days of the report's month. Billing uses UTC+8. */
export function daysOfMonth(from: string): string[] {
  const first = Date.parse(from) + 8 * 3_600_000;
  const days = Array.from({ length: 31 }, (_, day) => new Date(first + day * 86_400_000).toISOString().slice(0, 10));
  return days.filter((day) => day.slice(0, 7) === days[0]!.slice(0, 7));
}

/** One bar per day, stacked by meter. */
export function costChartOptions(report: Pick<CostReport, 'from' | 'days'>, style: ChartStyle) {
  const days = daysOfMonth(report.from);
  const axisLabel = { color: style.text, fontFamily: style.font, fontSize: 11 };
  return {
    animation: false,
    grid: { left: 44, right: 8, top: 8, bottom: 20 },
    xAxis: { type: 'category', data: days.map((day) => day.slice(5)), axisLine: { show: false }, axisTick: { show: false }, axisLabel },
    yAxis: { type: 'value', splitNumber: 3, splitLine: { lineStyle: { color: style.grid } }, axisLabel },
    series: METERS.map((meter, index) => ({
      type: 'bar',
      stack: 'cost',
      silent: true,
      color: style.palette[index],
      data: days.map((day) => Number(report.days[day]?.[meter] ?? 0)),
    })),
  };
}
