/** Calls between applications as the gateways count them, and the consumers of APIs. */
import type { Api, Subscription } from '../api/generated';
import { labelSelector } from './panels';
import type { Labels, Vector } from './prometheus';
import { idOf, pathOf, resolve } from './scope';

/** The `caller` label of clients without credentials. */
export const ANONYMOUS_CALLER = '_client';
/** The window over which request rates are averaged. */
export const RATE_WINDOW_MS = 5 * 60_000;

/** The requests of one caller to one service within a window. */
export interface Calls {
  caller: string;
  service: string;
  /** Empty outside subscriptions. */
  api: string;
  requests: number;
  /** Responses with a 5xx status, or failed operations; `NaN` if unknown. */
  errors: number;
}

export function callsQuery(labels: Labels, windowMs: number, by = 'caller, service, api'): string {
  return increaseQuery(`dujiang_gateway_calls_total${labelSelector(labels)}`, windowMs, `${by}, status`);
}

/** How much the counters `series` have grown within a window, summed by the labels `by`. */
export function increaseQuery(series: string, windowMs: number, by: string): string {
  const window = `${windowMs / 1_000}s`;
  // `increase` misses the requests that created a series, which may be all requests of an infrequent caller.
  const created = `last_over_time(${series}[${window}]) unless ${series} offset ${window}`;
  return `sum by (${by}) (increase(${series}[${window}]) > 0 or (${created})) > 0`;
}

/** Sums the status classes of a `callsQuery`, ordered by caller, service and API. */
export function toCalls({ result }: Vector): Calls[] {
  const totals = new Map<string, Calls>();
  for (const { metric, value } of result) {
    const { caller = '', service = '', api = '', status } = metric;
    const key = `${caller} ${service} ${api}`;
    const calls = totals.get(key) ?? { caller, service, api, requests: 0, errors: 0 };
    calls.requests += Number(value[1]);
    if (status === '5xx') calls.errors += Number(value[1]);
    totals.set(key, calls);
  }
  return [...totals.keys()].sort().map((key) => totals.get(key)!);
}

export const requestRate = ({ requests }: Calls) => requests / (RATE_WINDOW_MS / 1_000);
export const errorRatio = ({ requests, errors }: Calls) => (Number.isNaN(errors) ? null : errors / requests);

export interface Consumer {
  caller: string;
  api: string;
  subscription?: Subscription;
}

/** The subscriptions to any of `apis`. Their `spec.api` is replaced by the id, which is what metrics are labeled with. */
export function subscriptionsTo(apis: Api[], subscriptions: Subscription[]): Subscription[] {
  const ids = new Map(apis.map(({ metadata }) => [pathOf(metadata), idOf(metadata)]));
  return subscriptions.flatMap((subscription) => {
    const api = ids.get(resolve(subscription.spec.api, subscription.metadata.scope));
    return api ? { ...subscription, spec: { ...subscription.spec, api } } : [];
  });
}

/** The subscribers, followed by the callers that have no subscription. */
export function listConsumers(subscriptions: Subscription[], calls: Calls[]): Consumer[] {
  const consumers: Consumer[] = subscriptions.map((subscription) => {
    const { metadata, spec } = subscription;
    return { caller: spec.application ?? idOf(metadata), api: spec.api, subscription };
  });
  for (const { caller, api } of calls) {
    if (!consumers.some((other) => other.caller === caller && other.api === api)) consumers.push({ caller, api });
  }
  return consumers;
}
