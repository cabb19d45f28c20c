/** What the gateways' metrics say about an application's traffic policies. */
import { labelSelector } from './panels';
import type { Vector } from './prometheus';

/** The values of the label `outcome` that have a column. */
export const POLICY_OUTCOMES = ['succeeded', 'failed', 'timed_out', 'rate_limited', 'concurrency_limited', 'circuit_open'] as const;

/** One query for the request counts, which have the label `outcome`, and for the breakers, which have the label `host`. */
export function policiesQuery(service: string): string {
  const selector = labelSelector({ service });
  return `sum by (policy, outcome) (dujiang_gateway_policy_requests_total${selector}) or max by (policy, host) (dujiang_gateway_policy_circuit_open${selector})`;
}

export interface PolicyObservation {
  /** Requests by outcome; empty if no gateway has reported the policy. */
  requests: Record<string, number>;
  /** The hosts whose gateways report an open or a closed breaker. */
  open: string[];
  closed: string[];
}

export function observePolicy(name: string, samples: Vector['result']): PolicyObservation {
  const observation: PolicyObservation = { requests: {}, open: [], closed: [] };
  for (const { metric, value } of samples.filter(({ metric }) => metric.policy === name)) {
    if (metric.outcome) observation.requests[metric.outcome] = Number(value[1]);
    else if (metric.host) observation[Number(value[1]) > 0 ? 'open' : 'closed'].push(metric.host);
  }
  return observation;
}
