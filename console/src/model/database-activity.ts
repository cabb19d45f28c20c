/** PromQL queries for a database's slow statements, locks and table bloat. */
import { type Panel, labelSelector } from './panels';
import type { Vector } from './prometheus';

/** A table with one row per value of `label` and one column per query. */
export interface ActivityTable {
  name: 'statements' | 'locks' | 'bloat';
  label: string;
  /** The first column selects the rows and sorts them in descending order. */
  columns: { name: 'meanTime' | 'calls' | 'held' | 'waiting' | 'deadTuples' | 'deadRatio' | 'size'; query: string; unit: Panel['unit'] }[];
}

export function activityTables(unit: string, dc: string): ActivityTable[] {
  const selector = labelSelector({ process: 'postgres', unit, dc });
  const statements = (metric: string) => `sum by (query) (rate(pg_stat_statements_${metric}_total${selector}[5m]))`;
  const table = (metric: string) => `sum by (relname) (pg_stat_user_tables_${metric}${selector})`;
  return [
    {
      name: 'statements',
      label: 'query',
      columns: [
        { name: 'meanTime', query: `topk(5, 1000 * ${statements('seconds')} / (${statements('calls')} > 0))`, unit: 'number' },
        { name: 'calls', query: statements('calls'), unit: 'number' },
      ],
    },
    {
      name: 'locks',
      label: 'mode',
      columns: [
        { name: 'held', query: `topk(5, sum by (mode) (pg_locks_count${selector}))`, unit: 'number' },
        { name: 'waiting', query: `sum by (mode) (pg_locks_waiting${selector})`, unit: 'number' },
      ],
    },
    {
      name: 'bloat',
      label: 'relname',
      columns: [
        { name: 'deadTuples', query: `topk(5, ${table('n_dead_tup')} > 0)`, unit: 'number' },
        { name: 'deadRatio', query: `${table('n_dead_tup')} / (${table('n_dead_tup')} + ${table('n_live_tup')} > 0)`, unit: 'ratio' },
        { name: 'size', query: table('size_bytes'), unit: 'bytes' },
      ],
    },
  ];
}

export interface ActivityRow {
  name: string;
  /** One value per column; `null` if there is no sample. */
  values: (number | null)[];
}

/** Joins the results of a table's queries. */
export function activityRows({ label }: ActivityTable, results: Vector[]): ActivityRow[] {
  const columns = results.map(({ result }) => new Map(result.map(({ metric, value }) => [metric[label] ?? '', Number(value[1])])));
  const [first = new Map<string, number>()] = columns;
  const names = [...first].sort(([, a], [, b]) => b - a).map(([name]) => name);
  return names.map((name) => ({ name, values: columns.map((values) => values.get(name) ?? null) }));
}
