/** Converts Prometheus range queries to chart data and computes axis ticks. */
import type { Labels, Matrix } from './prometheus';
import type { TimeRange } from './range';

/** Evenly spaced values; `null` marks a missing sample. */
export interface Series {
  labels: Labels;
  values: (number | null)[];
}

/** Series on a shared time axis, in milliseconds. */
export interface ChartData {
  from: number;
  step: number;
  count: number;
  series: Series[];
}

/** Query resolutions in seconds, starting at the scrape interval. */
const STEPS = [10, 15, 30, 60, 120, 300, 600, 900, 1_800, 3_600, 7_200, 21_600, 86_400];
const POINTS_MAX = 300;

/** Range query parameters in seconds, aligned to the step so that points are stable across refreshes. */
export function alignRange({ from, to }: TimeRange): { start: number; end: number; step: number } {
  const seconds = (to - from) / 1_000;
  const step = STEPS.find((step) => seconds / step <= POINTS_MAX) ?? Math.ceil(seconds / POINTS_MAX);
  return { start: Math.ceil(from / 1_000 / step) * step, end: Math.floor(to / 1_000 / step) * step, step };
}

/** Fills omitted and non-finite samples with `null`. */
export function toChartData(matrix: Matrix, { start, end, step }: ReturnType<typeof alignRange>): ChartData {
  const count = Math.max(0, Math.round((end - start) / step) + 1);
  const series = matrix.result.map(({ metric, values }) => {
    const all = new Array<number | null>(count).fill(null);
    for (const [at, text] of values) {
      const value = Number(text);
      if (Number.isFinite(value)) all[Math.round((at - start) / step)] = value;
    }
    return { labels: metric, values: all };
  });
  return { from: start * 1_000, step: step * 1_000, count, series };
}

/** The labels whose values differ among the series. */
export function distinguishingLabels(series: Series[]): string[] {
  const names = [...new Set(series.flatMap(({ labels }) => Object.keys(labels)))];
  return names.filter((name) => new Set(series.map(({ labels }) => labels[name])).size > 1).sort();
}

/** The value at a step, or the latest sample if `step` is `null`. */
export function valueAt({ values }: Series, step: number | null): number | null {
  return (step === null ? values.findLast((value) => value !== null) : values[step]) ?? null;
}

/** Round ticks that span zero and all values in about `steps` intervals. `base` is 1,024 for bytes. */
export function axisTicks(all: Series[], steps: number, base = 1_000): number[] {
  let [low, high] = [0, 0];
  for (const { values } of all) {
    for (const value of values) [low, high] = [Math.min(low, value ?? 0), Math.max(high, value ?? 0)];
  }
  if (low === high) return [0, 1];
  const size = base ** Math.floor(Math.log(high - low) / Math.log(base) + 1e-9);
  const minStep = (high - low) / size / steps;
  const power = 10 ** Math.floor(Math.log10(minStep) + 1e-9);
  const step = ([1, 2, 5].map((factor) => factor * power).find((step) => step >= minStep * 0.999) ?? 10 * power) * size;
  const [first, last] = [Math.floor(low / step + 1e-9), Math.ceil(high / step - 1e-9)];
  return Array.from({ length: last - first + 1 }, (_, n) => Number(((first + n) * step).toPrecision(12)));
}
