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
  /** The gateway with the lowest result, and the same among the samples of each collector outside the control hosts. */
  worstGateways: { host: string; actual: number; isVerified: boolean }[];
  /** Remaining fraction of the error budget; negative if overspent. */
  budget: number | null;
}

export const sloTargetQuery = (application: string) =>
  `max by (unit, objective, le) (dujiang_slo_target_ratio{application=${JSON.stringify(application)}})`;

/** The window equals the retention of full-resolution metrics. */
const errorRatioQuery = (prefix: string) =>
  `sum_over_time(${prefix}slo_errors:rate2m[14d]) / ignoring (objective) group_left sum_over_time(${prefix}requests:rate2m[14d])`;

export const SLO_ERROR_QUERY = errorRatioQuery('unit:');
/** The comparison drops the NaN of a gateway without requests. */
export const SLO_WORST_GATEWAY_QUERY = `topk by (unit, objective, dujiang_collector) (1, clamp_max(${errorRatioQuery('unit:gateway_')} >= 0, 1))`;

export function evaluateSlos(targets: Vector, errors: Vector, worst: Vector): SloStatus[] {
  const key = ({ unit = '', objective = '' }: { unit?: string; objective?: string }) => `${unit} ${objective}`;
  const ratios = new Map(errors.result.map(({ metric, value }) => [key(metric), Number(value[1])]));
  const toGateway = ({ metric, value }: Vector['result'][number]) => ({
    host: metric['host'] ?? '',
    actual: 1 - Number(value[1]),
    isVerified: metric['dujiang_collector'] === undefined,
  });
  const statuses = targets.result.map(({ metric, value }): SloStatus => {
    const ratio = ratios.get(key(metric));
    const [target, errorRatio] = [Number(value[1]), ratio !== undefined && Number.isFinite(ratio) ? ratio : null];
    return {
      unit: metric['unit'] ?? '',
      objective: metric['objective'] ?? '',
      threshold: metric['le'] === undefined ? null : Number(metric['le']),
      target,
      actual: errorRatio === null ? null : 1 - errorRatio,
      worstGateways: worst.result.filter((series) => key(series.metric) === key(metric)).map(toGateway),
      budget: errorRatio === null ? null : 1 - errorRatio / (1 - target),
    };
  });
  return statuses.sort((a, b) => key(a).localeCompare(key(b), 'en'));
}
