/** English messages: the overview and the resource pages. */
import { formatTime } from '../../model/format';
import type { FaultSummary, Notice } from '../../model/notices';
import type { FailoverRisk } from '../../model/unit';
import { messages as common, duration } from './common';

const fieldNames: Record<string, string> = common.fields;

const unitList = (units: string[]) => (units.length === 1 ? units[0] : `${units.length} units`);

const PARTS = { host: 'agent', gateway: 'gateway', instance: 'application', cache: 'cache', database: 'database', disk: 'disk', standby: 'replication' };
const REMEDIES = { restart: 'automatic restart', move: 'automatic move', failover: 'automatic failover', wait: 'wait', operator: 'an operator must act' };

const faultSuffix = (fault: FaultSummary | undefined) =>
  fault ? ` (${PARTS[fault.part]}${fault.host ? ` on ${fault.host}` : ''}; remedy: ${REMEDIES[fault.remedy]})` : '';

function notice(subject: Notice['subject']): string {
  switch (subject.name) {
    case 'unverified':
      return `Replication of some commits of ${subject.unit} in ${subject.dc} is unverified`;
    case 'databaseFault':
      return `The database of ${subject.unit} needs attention`;
    case 'replicaError':
      return `The database of ${subject.unit} in ${subject.dc} reports an error`;
    case 'drift':
      return `Configuration drift: ${subject.setting} of ${subject.unit} was overridden in ${subject.dc}`;
    case 'degraded':
      return `Durability of ${unitList(subject.units)} is degraded`;
    case 'manual':
      return `Automatic failover is unavailable for ${unitList(subject.units)}`;
    case 'failovers':
      return `${subject.unit} has failed over ${subject.count} times in a row`;
    case 'agent':
      return `${subject.dc} is unreachable${subject.ageMs === null ? '' : ` (${duration(subject.ageMs)})`}`;
    case 'gateway':
      return `The gateway of ${subject.dc} is unreachable`;
    case 'flapping':
      return `Automatic failover of ${subject.unit} is suspended after a recent failover`;
    case 'notServing':
      return `${subject.unit} is not serving${faultSuffix(subject.fault)}`;
    case 'unitFault':
      return `${subject.unit} is serving despite a fault${faultSuffix(subject.fault)}`;
    case 'host':
      return `Host ${subject.host} is unreachable`;
    case 'unready':
      return `${subject.application} has ${subject.ready} of ${subject.total} instances ready`;
    case 'rolloutFailed':
      return `The rollout of ${subject.application} failed`;
    case 'resource':
      return subject.state === 'failed' ? `${subject.id} has failed` : `The state of ${subject.id} is unknown`;
    case 'poolMember':
      return `Member ${subject.member} of pool ${subject.pool} is ${subject.state}`;
    case 'orphans':
      return `Orphaned objects in the pools: ${subject.count}`;
    case 'quota':
      return `${subject.scope} has used up a quota: ${fieldNames[subject.dimension] ?? subject.dimension}`;
    case 'budget':
      return `${subject.scope} has exceeded its monthly budget`;
    case 'expiry':
      return `${subject.scope} will be deleted at ${formatTime(subject.at)}`;
    case 'backups':
    case 'otherBackups':
    case 'drain':
    case 'suspended':
      return subject.title;
    case 'alert':
      return subject.summary;
    case 'approval':
      return `An operation requested by ${subject.requester} is awaiting approval`;
    case 'noLeader':
      return 'The control plane has no leader; failover is unavailable';
    case 'store':
      return 'The control store is low on space';
    case 'storeMember':
      if (subject.state === 'unknown') return `The state of the etcd member of ${subject.host} is unknown`;
      return `The etcd member of ${subject.host} does not vote`;
    case 'upgrade':
      return `The upgrade to Dujiang ${subject.version} is not finalized`;
    case 'unknownUnits':
      return `Host ${subject.host} has files of ${subject.units.join(', ')}, which the restored store lacks. Create those units again to see their data and imports`;
    case 'missingIpv6':
      return `Host ${subject.host} does not have the IPv6 address ${subject.address}, so DNS does not announce the address. Configure the address on the host, or correct ipv6_address`;
    case 'unreadable':
      return `The resource ${subject.key} is unreadable, which suspends most controllers`;
  }
}

const rpo = ({ name }: FailoverRisk): string =>
  ({ lossless: 'No data loss', lossy: 'May lose data', manual: 'Manual failover', stops: 'Stops until operators act', transitioning: '–' })[name];

const lossBound = (since: string | null): string => (since ? `Every commit since ${formatTime(since)} may be lost.` : 'An unknown amount of data may be lost.');

export const messages = {
  notice,
  rpo,
  lossBound,
  overview: {
    inventory: (dcs: number, ready: number, total: number) => `Data centers: ${dcs} · Instances ready: ${ready} of ${total}`,
    regionRisks: {
      title: 'If a region is lost',
      region: 'Region',
      stops: 'What stops',
      cost: 'Until',
      subjects: { 'control-plane': 'The control plane and all units', unit: 'Units:', service: 'Services:', volume: 'Volumes:', bucket: 'Buckets:' },
      costs: {
        'last-writes': 'Two operators recover it, and give up the last writes.',
        'since-backup': 'Two operators restore it, and give up the changes since its last backup.',
        'until-return': 'The region returns. If the region is destroyed, only the backups are left.',
      },
    },
    warnings: 'Warnings',
    errorRate: 'Error rate',
    recent: 'Recent operations',
    more: (count: number) => `${count} more units`,
  },
  topology: {
    title: 'Topology',
    gateways: 'Gateway traffic',
    region: (name: string) => `Region ${name}`,
    risk: 'If the primary fails',
    candidate: (dc: string) => `Fails over to ${dc}`,
    held: (count: number) => (count === 1 ? '1 request held' : `${count} requests held`),
    poweredOff: 'Powered off by the drill',
    failing: (rate: string) => `${rate} errors/s`,
    caughtUp: 'Caught up',
    lag: (ms: number) => `Lag ${duration(ms)}`,
  },
  legend: {
    requests: 'Client requests',
    primary: 'Primary, with request rate',
    synchronous: 'Synchronous standby',
    asynchronous: 'Asynchronous standby',
    move: 'Current or recent move',
  },
  resources: {
    tabs: { overview: 'Overview', configuration: 'Configuration', details: 'Details', history: 'History', form: 'Form', yaml: 'YAML' },
    kinds: {
      changefeed: 'change feed',
      trafficpolicy: 'traffic policy',
      datacenter: 'data center',
      host: 'host',
      application: 'application',
      unit: 'unit',
      config: 'configuration',
      secret: 'secret',
      api: 'API',
      subscription: 'subscription',
      service: 'service',
      serviceclass: 'service class',
      machine: 'machine',
      volume: 'volume',
      snapshot: 'snapshot',
      network: 'network',
      flowrule: 'flow rule',
      externalsystem: 'external system',
      environment: 'environment',
      project: 'project',
      tenant: 'tenant',
      pool: 'pool',
      flavor: 'flavor',
      image: 'image',
      template: 'template',
      zone: 'zone',
      adjustment: 'adjustment',
      pricelist: 'price list',
    },
    healthy: (healthy: number, total: number) => `${healthy} of ${total} healthy`,
    located: (name: string, dc: string) => `${name} in ${dc}`,
    create: (kind: string) => `Create ${kind}`,
    edit: 'Edit',
    add: 'Add',
    remove: 'Remove',
    default: 'Default',
    validate: 'Validate',
    valid: 'Dry run succeeded. Nothing was changed.',
    manifest: 'The platform manifest is not updated. Make the same change there to keep it.',
    delete: 'Delete',
    deletedParts: (hours: number) => `These are deleted with it. Everything can be undeleted for ${hours} hours.`,
    noFinalBackup: 'Kept until it has a backup repository for its final backup',
    deleteWarning: 'Deletion cannot be undone.',
    confirmName: (name: string) => `Type ${name} to confirm`,
    terminating: 'Terminating',
  },
  replicas: {
    unreachable: 'Unreachable',
    init: 'Initializing',
    clone: 'Cloning',
    rewind: 'Rewinding',
    rebuild: 'Rebuilding',
    damaged: 'Damaged',
    stopped: 'Stopped',
    starting: 'Starting',
    detached: 'Detached',
    streaming: 'Streaming',
    connecting: 'Connecting',
    primary: 'Primary',
    closed: 'Primary, not accepting connections',
  },
  databases: {
    modes: { synchronous: 'Synchronous', asynchronous: 'Asynchronous', none: 'Not streaming' },
    standIn: (host: string) => `Stand-in on ${host}`,
    replay: { running: 'running', paused: 'paused', delayed: 'delayed' },
    streaming: (count: number, total: number) => `${count}/${total} streaming`,
    repair: 'Repair',
    repairCause: 'Cause of the repair',
    repairSteps: {
      prepare: 'Preparing',
      recover: 'Recovering from a crash',
      'fetch-wal': 'Fetching WAL',
      rewind: 'Rewinding',
      replay: 'Replaying WAL',
      copy: 'Copying the database',
    },
    damage: 'Damage',
    remedy: 'Remedy',
    quarantine: 'Quarantined files',
  },
  instances: {
    states: { ready: 'Ready', unready: 'Not ready', absent: 'Not started', unknown: 'Unknown' },
    idle: 'Receives no requests',
    worker: 'Worker',
    output: 'Output',
    ioNotEnforced: 'Traffic limit not enforced:',
    podTraffic: 'Traffic limit not enforced: only its cluster can limit a Pod',
    diskNotShared: 'The databases’ shares of the disk are not enforced:',
    diskScanned: 'Disk limit enforced only by a scan:',
    notIsolated: 'Isolation not enforced:',
    ready: (ready: number, total: number) => `${ready} of ${total} ready`,
  },
  datacenters: {
    states: { serving: 'Serving', drained: 'Drained', gatewayDown: 'Gateway unreachable', unreachable: 'Unreachable' },
    load: (percent: number, cpus: number) => `${percent}% of ${cpus} CPUs`,
  },
};
