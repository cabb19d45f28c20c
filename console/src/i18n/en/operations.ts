/** English messages: operations, approvals and evidence. */
import type { OperationSpec, UserChange } from '../../api/generated';
import { formatGrant } from '../../model/grant';
import * as access from './access';
import { duration } from './common';

function describeUserChange(user: unknown, change: UserChange): string {
  if (change.to !== 'set') return change.to === 'reset' ? `Reset credentials of ${user}` : `Delete user ${user}`;
  const roles = change.roles.map((grant) => formatGrant(access.messages.roles, grant)).join(', ');
  return `${change.new ? 'Create' : change.disabled ? 'Disable' : 'Update'} user ${user} (${roles})`;
}

/** Other workflows are titled by their name and target. */
function describe({ type, params }: OperationSpec): string | undefined {
  const { unit, to, from, dc, kind, object, moves, user, change } = params;
  if (type === 'change-user') return describeUserChange(user, change as UserChange);
  const fault = kind === 'units' ? 'primary crash' : 'outage';
  return {
    move: `Move ${unit} to ${to}`,
    failover: `Failover of ${unit} from ${from}`,
    'force-promote': `Force promotion of ${unit} in ${to}`,
    'request-rebuild': `Request rebuild of ${unit} in ${dc}`,
    delete: `Delete ${kind}/${object}`,
    join: `Join a host to ${dc}`,
    drill: moves ? `Drill: move ${object} (${moves}×)` : `Drill: ${object} ${fault}`,
  }[type];
}

export const messages = {
  workflows: {
    move: 'Move',
    drill: 'Run drill',
    drain: 'Drain',
    undrain: 'Undrain',
    'allow-failover': 'Reset flap protection',
    'force-promote': 'Force promotion',
    'suspend-sync': 'Suspend synchronous replication',
    'request-rebuild': 'Rebuild standby',
    'restore-store': 'Restore control store to revision',
    'recover-store': 'Recover control store from',
  },
  /** Shown before a workflow is started or approved. Other workflows show their schema's description. */
  effects: {
    move: [
      'Gateways hold the unit’s requests, usually for less than a second.',
      'The primary completes in-flight transactions and shuts down.',
      'The standby is promoted once it has every commit. Until then, the move can roll back.',
      'Gateways release the held requests to the new primary.',
    ],
    drain: [
      'DNS stops directing clients to this data center. Applications without DNS are unaffected.',
      'Clients may still connect until the TTL expires. Open connections are served.',
      'Primaries stay in place. Move their units to evacuate the data center.',
    ],
    undrain: ['DNS directs clients to this data center again.'],
    'allow-failover': ['The flap counter is reset, which re-enables automatic failover. Fix the cause of the flapping first.'],
    'force-promote': [
      'Another user reviews the potential data loss and approves.',
      'The replica is promoted. Commits that it lacks are lost, and are reported when a replica that has them returns.',
    ],
    'suspend-sync': [
      'After approval, the primary acknowledges commits without a standby. They are lost if it fails.',
      'Synchronous replication resumes as soon as a standby is streaming.',
    ],
    'request-rebuild': [
      'The standby stops. Files quarantined by its previous rebuild are deleted.',
      'The primary is copied while it continues to serve.',
      'The old files are quarantined, and the standby restarts from the copy.',
    ],
  } as Record<string, string[]>,
  events: {
    requested: 'Requested',
    approved: 'Approved',
    rejected: 'Rejected',
    withdrawn: 'Withdrawn',
    expired: 'Expired',
    paused: 'Paused',
    resumed: 'Resumed',
    cancelling: 'Cancelling',
    cancelled: 'Cancelled',
    superseded: 'Superseded',
    failed: 'Failed',
    done: 'Completed',
    holding: 'Holding requests',
    sealing: 'Sealing primary',
    electing: 'Electing primary',
    promoting: 'Promoting standby',
    serving: 'Serving',
    suspended: 'Sync suspended',
    forced: 'Promotion forced',
    detected: 'Failure detected',
    decided: 'Target selected',
    fenced: 'Old primary fenced',
    detached: 'Replica detached',
    following: 'Replica attached',
    promoted: 'Promoted',
    published: 'Routing updated',
    'first success': 'First successful request',
    preparing: 'Preparing',
    loading: 'Workload started',
    injected: 'Fault injected',
    served: 'Service restored',
    moving: 'Moving',
    healing: 'Fault removed',
    healthy: 'Recovered',
    verifying: 'Verifying data',
  },
  states: {
    awaiting: 'Awaiting approval',
    pending: 'Pending',
    running: 'Running',
    paused: 'Paused',
    rollingBack: 'Rolling back',
    succeeded: 'Succeeded',
    failed: 'Failed',
  },
  operations: {
    describe,
    start: 'Start operation',
    effects: 'What will happen',
    inProgress: 'Another operation is in progress',
    irreversible: 'Past the point of no return',
    events: 'Events',
    concurrent: 'Operations during the drill',
    controls: { pause: 'Pause', resume: 'Resume', cancel: 'Cancel operation' },
    propagation: (updated: number, total: number) => `${updated} of ${total} gateways updated.`,
  },
  approval: {
    requestedBy: (user = '') => `Requested by ${user}.`,
    approvedBy: 'Approved by',
    deadline: 'Approval deadline',
    required: 'Another user must approve this request',
    review: 'Review',
    approve: 'Approve',
    reject: 'Reject',
    withdraw: 'Withdraw',
    dataLoss: (dc: string) => `Potential data loss in ${dc}`,
    unreported: (ms: number) => `Commits in the ${duration(ms)} after the last report may also be lost.`,
    share: (index: number, user: unknown) => `Part ${index} of 2 of the one-time password of ${user}:`,
    shareNote: 'Shown only once. Requester and approver each give their part to the user, who joins them with a hyphen.',
  },
  drill: {
    scenario: 'Scenario',
    crash: 'Primary crash',
    moves: (count: number) => `${count} planned moves`,
    outage: 'Outage duration (seconds)',
    rate: 'Workload (requests per second)',
    load: 'The application’s synthetic workload starts.',
    kill: (dc: string, seconds: number) => `All processes in ${dc} are killed and restart after ${seconds} s.`,
    killPrimary: (unit: string) => `The primary of ${unit} is killed.`,
    failover: (units: string[]) => `${units.join(', ')} will fail over, which delays requests by several seconds.`,
    move: (unit: string) => `${unit} moves between data centers. Each move holds requests briefly.`,
    verify: 'The data is verified against the acknowledged writes, and a signed report is stored.',
  },
  rebuild: {
    copying: 'Step 1 of 2: copying the primary',
    catchingUp: 'Step 2 of 2: catching up',
    succeeded: 'The standby was rebuilt.',
    failed: 'The copy failed. The standby keeps its files.',
    cancelled: 'A move or failover cancelled the rebuild.',
  },
  preflight: {
    title: 'Failover preflight check',
    effects: (dc: string) => [
      `A temporary copy of the standby in ${dc} is promoted and receives a test write.`,
      'The certificates that a failover needs are checked.',
      'The copy is deleted. It never receives client traffic.',
    ],
    run: 'Run check',
    promoted: (ms: number) => `Test promotion succeeded in ${duration(ms)}`,
    rejected: 'Test promotion was not run',
    failed: 'Test promotion failed',
    certificatesValid: 'All certificates are valid',
    certificateInvalid: (process: string) => `The certificate of ${process} is invalid`,
  },
  evidence: {
    title: 'Evidence',
    none: 'No evidence report is available.',
    recovery: 'Recovery time by layer',
    timeline: 'Timeline',
    elapsed: 'Elapsed (s)',
    layer: 'Layer',
    event: 'Event',
    requests: (held: number, ms: number, failed: number) => `${held} requests held for up to ${duration(ms)}; ${failed} failed.`,
    verification: 'Data verification',
    result: (acknowledged: number, violations: number, unknown: number, lost: number) =>
      `${acknowledged} acknowledged writes, ${lost} lost, ${violations} violations, ${unknown} with unknown outcome`,
    measurements: 'Measurements',
    limit: (limit: string) => `(limit ${limit})`,
    rules: 'Safety rules',
    notEvaluated: 'Not evaluated',
    signed: (time: string) => `Finished at ${time}. Signing key:`,
    verify: 'Verify the signature with',
    download: 'Download report',
  },
  layers: { control: 'Control', data: 'Data', access: 'Access', application: 'Application' },
  rules: {
    'one-home': 'Single primary',
    'nothing-lost': 'No data loss',
    'target-ready': 'Target ready',
    'serving-minimum': 'Minimum serving data centers',
    capacity: 'Capacity',
    'one-operation': 'No concurrent operation',
    'moves-at-once': 'Concurrent move limit',
    flapping: 'Flap protection',
  },
};
