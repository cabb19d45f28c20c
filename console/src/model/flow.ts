/** Aggregates request rates between data centers for the topology. */
import type { Status } from '../api/generated';
import { Traffic } from './traffic';

/** Requests per second from a gateway's data center to the units' home. */
export interface Flow {
  from: string;
  to: string;
  rate: number;
}

/** The nonzero flows of these units. */
export function requestFlows(status: Status, traffic: Traffic, units: string[]): Flow[] {
  const flows = new Map<string, Flow>();
  for (const unit of units) {
    const to = status.units[unit]?.unit.status.home;
    for (const from of Object.keys(status.gateways)) {
      const rate = traffic.ofGateway(from, unit)?.total ?? 0;
      if (to === undefined || rate === 0) continue;
      const flow = flows.get(`${from} ${to}`) ?? { from, to, rate: 0 };
      flows.set(`${from} ${to}`, { ...flow, rate: flow.rate + rate });
    }
  }
  return [...flows.values()];
}
