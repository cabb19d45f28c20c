/** Computes SLO attainment and the remaining error budget from recorded metrics. */
import type { Vector } from './prometheus';

export interface SloStatus {
  unit: string;
  /** `availability` or `latency`. */
  objective: string;
  /** Latency threshold in seconds. */
  threshold: number | null;
  /** Required ratio of good requests. */
  target: number;
  /** `null` without requests. */
  actual: number | null;
  /** Remaining fraction of the error budget; negative if overspent. */
  budget: number | null;
}

export const sloTargetQuery = (application: string) =>
  `max by (unit, objective, le) (dujiang_slo_target_ratio{application=${JSON.stringify(application)}})`;

/** The window equals the retention of full-resolution metrics. */
export const SLO_ERROR_QUERY = 'sum_over_time(unit:slo_errors:rate2m[14d]) / on (unit) group_left sum_over_time(unit:requests:rate2m[14d])';

export function evaluateSlos(targets: Vector, errors: Vector): SloStatus[] {
  const key = ({ unit = '', objective = '' }: { unit?: string; objective?: string }) => `${unit} ${objective}`;
  const ratios = new Map(errors.result.map(({ metric, value }) => [key(metric), Number(value[1])]));
  const statuses = targets.result.map(({ metric, value }): SloStatus => {
    const ratio = ratios.get(key(metric));
    const [target, errorRatio] = [Number(value[1]), ratio !== undefined && Number.isFinite(ratio) ? ratio : null];
    return {
      unit: metric['unit'] ?? '',
      objective: metric['objective'] ?? '',
      threshold: metric['le'] === undefined ? null : Number(metric['le']),
      target,
      actual: errorRatio === null ? null : 1 - errorRatio,
      budget: errorRatio === null ? null : 1 - errorRatio / (1 - target),
    };
  });
  return statuses.sort((a, b) => key(a).localeCompare(key(b), 'en'));
}
