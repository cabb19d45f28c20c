/** Derives request rates from the gateways' counters in consecutive status events. */
import type { RequestTotals, Status } from '../api/generated';

/** Requests per second. */
export interface Rate {
  total: number;
  failed: number;
}

interface Sample extends RequestTotals {
  /** Server time of the report, in milliseconds. */
  at: number;
}

/** Averaging window of a rate. */
const WINDOW_MS = 5_000;
/** Points in a sparkline, one per second. */
export const HISTORY_LENGTH = 120;

/** The increase of a counter, allowing for a reset. */
function increase(current: number, previous: number): number {
  return current >= previous ? current - previous : current;
}

/** The average rate over the samples; `null` with fewer than two. */
export function rateOf(samples: readonly Sample[]): Rate | null {
  const [first, last] = [samples[0], samples.at(-1)];
  if (!first || !last || last.at <= first.at) return null;
  let total = 0;
  let failed = 0;
  for (let n = 1; n < samples.length; n++) {
    const [previous, current] = [samples[n - 1], samples[n]];
    if (!previous || !current) continue;
    total += increase(current.total, previous.total);
    failed += increase(current.failed, previous.failed);
  }
  const seconds = (last.at - first.at) / 1_000;
  return { total: total / seconds, failed: failed / seconds };
}

/** Unknown if any term is unknown, because a partial sum would understate the traffic. */
function sum(rates: (Rate | null)[]): Rate | null {
  const known = rates.filter((rate) => rate !== null);
  if (known.length === 0 || known.length < rates.length) return null;
  const add = (a: Rate, b: Rate) => ({ total: a.total + b.total, failed: a.failed + b.failed });
  return known.reduce(add, { total: 0, failed: 0 });
}

/** An immutable window of counter samples and recent rates. */
export class Traffic {
  constructor(
    /** By `DATA_CENTER/UNIT`. */
    private readonly samples: ReadonlyMap<string, readonly Sample[]> = new Map(),
    /** Recent rates by data center, oldest first; `null` if unknown. */
    private readonly histories: ReadonlyMap<string, readonly (number | null)[]> = new Map(),
    /** Recent platform-wide rates. */
    readonly totals: readonly (Rate | null)[] = [],
  ) {}

  /** Adds a status event. The rate of an unreachable gateway is unknown, not zero. */
  update(status: Status): Traffic {
    const samples = new Map<string, readonly Sample[]>();
    for (const [dc, gateway] of Object.entries(status.gateways)) {
      if (!gateway.reporting || gateway.age_ms == null) continue;
      const at = Date.parse(status.at) - gateway.age_ms;
      for (const [unit, totals] of Object.entries(gateway.report?.requests ?? {})) {
        const key = `${dc}/${unit}`;
        const previous = this.samples.get(key) ?? [];
        // Consecutive status events can repeat a report.
        const isNew = at - (previous.at(-1)?.at ?? 0) > 100;
        const all = isNew ? [...previous, { at, ...totals }] : previous;
        samples.set(
          key,
          all.filter((sample) => at - sample.at <= WINDOW_MS),
        );
      }
    }
    const next = new Traffic(samples);
    const histories = new Map<string, readonly (number | null)[]>();
    for (const dc of Object.keys(status.gateways)) {
      const rate = next.ofDataCenter(dc)?.total ?? null;
      histories.set(dc, [...(this.histories.get(dc) ?? []), rate].slice(-HISTORY_LENGTH));
    }
    return new Traffic(samples, histories, [...this.totals, next.all].slice(-HISTORY_LENGTH));
  }

  get all(): Rate | null {
    return this.sumMatching(() => true);
  }

  ofUnit(unit: string): Rate | null {
    // Direct lookups keep a list of all units linear.
    const samples = [...this.histories.keys()].flatMap((dc) => [this.samples.get(`${dc}/${unit}`) ?? []]);
    return sum(samples.filter((all) => all.length > 0).map(rateOf));
  }

  ofGateway(dc: string, unit: string): Rate | null {
    return rateOf(this.samples.get(`${dc}/${unit}`) ?? []);
  }

  ofDataCenter(dc: string): Rate | null {
    return this.sumMatching((key) => key.startsWith(`${dc}/`));
  }

  history(dc: string): readonly (number | null)[] {
    return this.histories.get(dc) ?? [];
  }

  private sumMatching(matches: (key: string) => boolean): Rate | null {
    return sum([...this.samples].filter(([key]) => matches(key)).map(([, samples]) => rateOf(samples)));
  }
}
