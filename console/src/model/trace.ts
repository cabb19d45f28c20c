/** Reconstructs a trace from the log lines of its spans. */
import type { LogLine } from './log';

/** Times are in microseconds. */
export interface Span {
  id: string;
  parent: string | null;
  name: string;
  process: string;
  dc: string;
  unit: string | null;
  /** Offset from the start of the trace, subject to clock skew between hosts. */
  start: number;
  duration: number;
  /** Number of ancestors. */
  depth: number;
  failed: boolean;
  /** The exception, the SQL statement and the message broker, if the span has them. */
  details: string[];
}

/** OpenTelemetry attributes. `db.statement` is the former name of `db.query.text`. */
const DETAILS = ['exception.type', 'db.query.text', 'db.statement', 'messaging.system'];

/** Parses a timestamp to microseconds; `Date` has only milliseconds. */
function micros(iso: string): number {
  const [seconds = iso, fraction = ''] = iso.replace('Z', '').split('.');
  return Date.parse(`${seconds}Z`) * 1_000 + Number(fraction.slice(0, 6).padEnd(6, '0'));
}

function spanOf({ time, message, process, dc, unit, fields }: LogLine): Span | null {
  const { span_id: id, parent_id: parent, duration_us: duration } = fields;
  if (typeof id !== 'string' || typeof duration !== 'number') return null;
  const start = micros(time) - duration;
  return {
    id,
    parent: typeof parent === 'string' ? parent : null,
    name: message,
    process,
    dc,
    unit: unit ?? null,
    start,
    duration,
    depth: 0,
    failed: fields['span_status'] === 'error' || Number(fields['status']) >= 500,
    details: DETAILS.map((name) => fields[name]).filter((value) => typeof value === 'string'),
  };
}

/** Orders the spans depth-first, siblings by start time. */
export function buildTrace(lines: LogLine[]): Span[] {
  const spans = lines.map(spanOf).filter((span) => span !== null);
  const origin = Math.min(...spans.map(({ start }) => start));
  const ids = new Set(spans.map(({ id }) => id));
  spans.sort((a, b) => a.start - b.start || b.duration - a.duration);
  // A span whose parent was not recorded is a root.
  const roots = spans.filter(({ parent }) => parent === null || !ids.has(parent));

  // A program can report duplicate IDs, or parents that form a cycle. Every span still appears exactly once.
  const unvisited = new Set(spans);
  const visit = (span: Span, depth: number): Span[] => {
    if (!unvisited.delete(span)) return [];
    const children = spans.filter(({ parent }) => parent === span.id);
    return [{ ...span, start: span.start - origin, depth }, ...children.flatMap((child) => visit(child, depth + 1))];
  };
  return [...roots, ...spans].flatMap((span) => visit(span, 0));
}
