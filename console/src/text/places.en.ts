import type { Instance } from '../model/application';
import type { SiteState } from '../model/datacenter';

/** How many there are, and how many of them want a look. */
const count = (one: string, many: string) => (all: number, troubled: number) => {
  const things = all === 1 ? `One ${one}` : `${all} ${many}`;
  if (troubled === 0) return all === 1 ? `${things}. It is well.` : `${things}. All are well.`;
  return all === 1 ? `${things}. It wants a look.` : `${things}. ${troubled} of them ${troubled === 1 ? 'wants' : 'want'} a look.`;
};

const sites: Record<SiteState, string> = {
  serves: 'serves',
  drained: 'customers are led elsewhere',
  noGateway: 'gateway not heard',
  silent: 'not heard',
};

const instances: Record<Instance['state'], string> = {
  ready: 'ready',
  unready: 'not ready',
  absent: 'not started',
  unknown: 'not heard',
};

/** Databases, applications and data centers. */
export const places = {
  databases: {
    title: 'Databases',
    count: count('database', 'databases'),
    none: 'There are no databases yet. A unit brings its own: dujiang apply -f FILE',
    unknown: 'There is no database of this unit in this data center.',
    find: 'Find by unit, data center or state',
    of: (unit: string, dc: string) => `${unit} in ${dc}`,
    primary: 'Customers’ payments are written here.',
    replica: (home: string) => `A replica of the home in ${home}.`,
    address: 'Address',
    reported: 'Reported',
    ago: (duration: string) => `${duration} ago`,
    replayed: 'Replayed to',
    moveHere: 'Move the unit here…',
    others: 'Other databases of the unit',
  },
  applications: {
    title: 'Applications',
    count: count('instance', 'instances'),
    none: 'There are no applications yet. The manifest names them: dujiang up -f FILE',
    unknown: 'There is no application of this name.',
    noInstance: 'There is no instance of this name.',
    program: 'Program',
    port: 'Port',
    each: 'In each data center',
    instances: 'Instances',
    instance: 'Instance',
    events: 'What its agent did with it',
    ready: (ready: number, all: number) => `${ready} of ${all} ready`,
    process: 'Process',
    starts: 'Starts',
    states: instances,
    names: 'Customers’ names for it',
    routes: 'How requests find their unit',
    prefix: 'Path begins with',
    key: 'Whose it is stands in',
    keys: {
      hash: 'the next part of the path: a name',
      account: 'the next part of the path: an account number',
      header: (name: string) => `the header ${name}`,
      none: 'nowhere: any unit answers',
    },
    token: {
      issuer: 'Token issuer',
      platform: 'This platform',
      open: 'Issue access token…',
      title: (name: string) => `Access token for ${name}`,
      subject: 'Subject',
      scopes: 'Scopes, separated by spaces',
      claims: 'Claims as name=value, separated by spaces',
      note: 'The token is valid for one hour and cannot be revoked. The request is recorded in the audit log.',
      issue: 'Issue',
      result: 'Access token (shown only once)',
    },
    scale: {
      ask: 'Run more or fewer…',
      title: (name: string) => `Instances of ${name}`,
      count: 'In each data center',
      will: (now: number, next: number, dcs: number) =>
        next > now
          ? `${(next - now) * dcs} more will be started, ${next - now} in each data center. Gateways send requests to them once they are ready.`
          : `${(now - next) * dcs} will be ended, ${now - next} in each data center. Each finishes what it has begun, for 10 s at most.`,
      begins: (dcs: string[]) => `It is started in ${dcs.join(', ')}, too. Units can have replicas there then.`,
      ends: (dcs: string[]) => `None will run in ${dcs.join(', ')} any more. The platform refuses that where a unit has a replica.`,
      manifest: 'The manifest is not changed. Change it, too: when the platform is started with it again, it counts.',
      go: (next: number) => `Run ${next} in each data center`,
    },
  },
  datacenters: {
    title: 'Data centers',
    one: 'Data center',
    count: count('data center', 'data centers'),
    none: 'There are no data centers yet.',
    unknown: 'There is no data center of this name.',
    region: 'Region',
    network: 'Network',
    homes: 'Homes',
    load: 'Load',
    loadOf: (percent: number, cpus: number) => `${percent} % of ${cpus} processors`,
    disk: 'Disk free',
    diskOf: (free: string, all: string) => `${free} of ${all}`,
    versions: 'Versions',
    heard: 'Last heard',
    gateway: 'Gateway',
    states: sites,
    here: 'Databases here',
    events: 'What happened here',
    ledAway: (by: string, moment: string) => `${by} has had customers led elsewhere since ${moment}.`,
    drain: {
      ask: 'Lead customers elsewhere…',
      title: (dc: string) => `Lead customers away from ${dc}`,
      will: (dc: string, ttl: number) => [
        `The names customers find the bank by lead to other data centers, not to ${dc}.`,
        `Whoever has asked before may still come for ${ttl} s. Who is connected is served to the end.`,
        `Units that are at home in ${dc} stay there; move them if it is to be empty.`,
      ],
      noNames: 'No application has names that customers find it by, so only the mark is set: nothing leads customers here or elsewhere.',
      go: 'Lead customers elsewhere',
    },
    undrain: {
      ask: 'Lead customers here again…',
      title: (dc: string) => `Lead customers to ${dc} again`,
      will: (dc: string) => [`The names customers find the bank by lead to ${dc}, too.`],
      go: 'Lead customers here again',
    },
    told: (heard: number, all: number) => (heard === all ? 'Every gateway knows.' : `${heard} of ${all} gateways know.`),
  },
};

export type Places = typeof places;
