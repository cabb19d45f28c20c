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
}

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
  };
}

/** Orders the spans depth-first, siblings by start time. */
export function buildTrace(lines: LogLine[]): Span[] {
  const spans = lines.map(spanOf).filter((span) => span !== null);
  const origin = Math.min(...spans.map(({ start }) => start));
  const ids = new Set(spans.map(({ id }) => id));
  spans.sort((a, b) => a.start - b.start || b.duration - a.duration);
  // A span whose parent was not recorded is a root.
  const parentOf = ({ parent }: Span) => (parent !== null && ids.has(parent) ? parent : null);
  const visit = (parent: string | null, depth: number): Span[] => {
    const children = spans.filter((span) => parentOf(span) === parent);
    return children.flatMap((span) => [{ ...span, start: span.start - origin, depth }, ...visit(span.id, depth + 1)]);
  };
  return visit(null, 0);
}
