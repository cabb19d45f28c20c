/** Metric and log queries. */
import type { LogPage } from '../model/log';
import type { Panel } from '../model/panels';
import type { Matrix, Vector } from '../model/prometheus';
import type { TimeRange } from '../model/range';
import { queryString } from '../model/routes';
import { type ChartData, alignRange, toChartData } from '../model/series';
import { ApiError, get } from './http';

export const SCRAPE_INTERVAL_MS = 10_000;
const QUERY_TIMEOUT_MS = 30_000;

/** A result with the reasons why it may be incomplete or unverified, as untranslated server messages. */
export type Warned<T> = T & { warnings: string[] };

/** Calls the Prometheus HTTP API and converts its error format to `ApiError`. */
export async function prometheus<T>(path: string, parameters: Record<string, string> = {}): Promise<Warned<T>> {
  try {
    const url = `/api/v1/${path}?${new URLSearchParams(parameters)}`;
    const { data, warnings = [] } = await get<{ data: T; warnings?: string[] }>(url, QUERY_TIMEOUT_MS);
    return { ...data, warnings };
  } catch (error) {
    const detail = error instanceof ApiError ? (error.problem as { error?: string }).error : undefined;
    throw detail === undefined ? error : new ApiError({ code: 'console.query_failed', title: '', status: 400, detail });
  }
}

export const instantQuery = (query: string) => prometheus<Vector>('query', { query });

export async function rangeQuery(query: string, range: TimeRange): Promise<Warned<ChartData>> {
  const steps = alignRange(range);
  const parameters = { query, start: String(steps.start), end: String(steps.end), step: String(steps.step) };
  const matrix = await prometheus<Matrix>('query_range', parameters);
  return { ...toChartData(matrix, steps), warnings: matrix.warnings };
}

/** Runs the panels' queries over the window that ends at `now`. */
export const queryPanels = (panels: Panel[], now: number, windowMs: number) =>
  Promise.all(panels.map(({ query }) => rangeQuery(query, { from: now - windowMs, to: now, last: null })));

/** `query` holds keywords and `name=value` terms; `level` is the minimum level. Empty values match everything. */
export type LogFilter = Record<'query' | 'dc' | 'unit' | 'level', string>;

/** Returns log lines, newest first. Times are in milliseconds; `before` is the previous page's `next`. */
export function searchLogs(filter: LogFilter, page: { from: number; to?: number | undefined; limit: number; before?: string; scope?: string }) {
  const [from = '', to = ''] = [page.from, page.to].map((ms) => (ms === undefined ? '' : new Date(ms).toISOString()));
  return get<LogPage>(`/v1/logs${queryString({ ...filter, ...page, from, to, limit: String(page.limit) })}`, QUERY_TIMEOUT_MS);
}
