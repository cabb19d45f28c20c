/** Health of data centers and propagation of routing changes to their gateways. */
import type { Status } from '../api/generated';
import type { Tone } from './unit';

export type DataCenterState = 'serving' | 'drained' | 'gatewayDown' | 'unreachable';

export const DATA_CENTER_TONES = {
  serving: 'ok',
  drained: 'warning',
  gatewayDown: 'critical',
  unreachable: 'critical',
} as const satisfies Record<DataCenterState, Tone>;

export function dataCenterState(status: Status, dc: string): DataCenterState {
  if (!status.agents[dc]?.reporting) return 'unreachable';
  if (!status.gateways[dc]?.reporting) return 'gatewayDown';
  return status.drained?.[dc] ? 'drained' : 'serving';
}

/** Counts the reporting gateways and those whose routing table has reached `revision`. */
export function routingPropagation(status: Status, revision: number): { gateways: number; updated: number } {
  const reporting = Object.values(status.gateways).filter((gateway) => gateway.reporting);
  return { gateways: reporting.length, updated: reporting.filter(({ report }) => (report?.table ?? 0) >= revision).length };
}
