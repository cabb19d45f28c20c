/** Test fixtures: a platform with three data centers in two regions. */
import type { CurrentRpo, DataCenter, Durability, Phase, ReplicaState, ReplicaView, Status, Unit, UnitHealth, UnitView } from '../src/api/generated';
import type { Resource } from '../src/model/resource';

export const AT = Date.parse('2026-12-18T16:00:00Z');
const DCS = ['chengdu-1', 'chengdu-2', 'guiyang-1'];

const ago = (ms: number) => new Date(AT - ms).toISOString();
const perDc = <T>(value: (dc: string) => T) => Object.fromEntries(DCS.map((dc) => [dc, value(dc)]));

export function testResource<T extends Resource>(kind: T['kind'], name: string, spec: T['spec'], status: T['status']): T {
  return { apiVersion: 'dujiang/v1', kind, metadata: { name, uid: name, generation: 1, revision: 1 }, spec, status } as T;
}

export const DATA_CENTERS = perDc((dc) =>
  testResource<DataCenter>(
    'DataCenter',
    dc,
    { region: dc.slice(0, -2), network: '127.0.11.0/24', gateway: { port: 8080, threads: 1 } },
    {},
  ),
);

interface Overrides {
  phase?: Phase;
  sinceMs?: number;
  rpo?: Partial<CurrentRpo>;
  unreachable?: string[];
  durability?: Durability;
  health?: UnitHealth;
}

export function testUnit(name: string, home: string, overrides: Overrides = {}): UnitView {
  const { phase = { name: 'serving' }, sinceMs = 60_000, rpo = {}, unreachable = [], durability = 'synchronous', health } = overrides;
  const members = DCS.filter((dc) => dc !== home);
  const claims = [{ epoch: 3, primary: home, set: { members, required_acks: durability === 'synchronous' ? 1 : 0 } }];
  const spec = { application: 'bank', home, replicas: DCS, slots: ['0-5460'], durability, port: 5401 };
  const replica = (dc: string): ReplicaView => {
    const state: ReplicaState =
      dc === home ? { name: 'primary', epoch: 3, open: true, standbys: {} } : { name: 'following', from: home, epoch: 3, streaming: true };
    return {
      reporting: !unreachable.includes(dc),
      age_ms: 100,
      report: { state, revision: 1, data: { name: 'present' }, promised_ms: 0, note: '' },
    };
  };
  return {
    unit: testResource<Unit>('Unit', name, spec, { epoch: 3, home, phase, claims, reason: '', since: ago(sinceMs) }),
    health: health ?? { state: unreachable.includes(home) ? 'unknown' : phase.name === 'serving' ? 'healthy' : 'unavailable' },
    waiting: '',
    replicas: perDc(replica),
    rpo: { durability: { fully_replicated: 'True', reason: '' }, automatic: true, to: members[0] ?? '', at_risk_bytes: 0, ...rpo },
  };
}

export const testStatus = (...units: UnitView[]): Status => ({
  at: ago(0),
  leader: 'control',
  revision: 7,
  routing: 7,
  units: Object.fromEntries(units.map((view) => [view.unit.metadata.name, view])),
  agents: perDc(() => ({ reporting: true, age_ms: 100, instances: {} })),
  gateways: perDc(() => ({ reporting: true, age_ms: 100, report: { table: 7, held: {}, in_flight: {} } })),
  operations: [],
});
