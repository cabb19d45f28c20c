import type { Role, UserChange, Work } from '../api/types';
import type { Notice } from '../model/attention';
import { durations, figure } from '../model/format';
import { named } from '../model/grant';
import type { Summary } from '../model/summary';
import type { Rate } from '../model/traffic';
import type { Activity, Loss } from '../model/unit';
import { drills } from './drills.en';
import { growth } from './growth.en';
import { places } from './places.en';
import { rescue } from './rescue.en';
import { signals } from './signals.en';

const duration = durations([' s', ' min', ' h', ' d']);

/** Texts for what the platform names. A newer platform may know names that are not here: they are shown as they are. */
type Names = Partial<Record<string, string>>;

const steps: Names = {
  requested: 'Requested',
  holding: 'Requests wait',
  sealing: 'Old home is sealed',
  electing: 'New home is being found',
  promoting: 'New home begins',
  serving: 'Serves',
  done: 'Done',
  refused: 'Refused',
  forced: 'Ordered by two',
  alone: 'Acknowledges alone',
  approved: 'Approved',
  expired: 'Too late',
  preparing: 'Prepares',
  loading: 'Loads',
  broken: 'Breaks it',
  served: 'Everybody is served',
  moving: 'Moves',
  returning: 'Comes back',
  whole: 'Whole again',
  checking: 'Checks the books',
  stopping: 'Is being stopped',
  stopped: 'Called off',
  withdrawn: 'Withdrawn',
  interrupted: 'Broken off',
  failed: 'Failed',
  superseded: 'Replaced',
  detached: 'Replica lets go',
  following: 'Replica follows',
  detected: 'Noticed',
  decided: 'Decided',
  fenced: 'Old home is fenced',
  promoted: 'Promoted',
  published: 'Customers are led there',
  'first success': 'First answer',
};

const problems: Names = {
  'console.no_answer': 'The control plane does not answer',
  'session.refused': 'Name and password do not fit',
  'session.code_refused': 'The code does not fit, or was used before',
  'session.not_admitted': 'The identity provider knows you; here you may not sign in yet',
  'session.provider_unavailable': 'The identity provider cannot be asked at the moment',
  'console.not_secure': 'This browser makes keys only for pages that come over TLS or from this machine',
  'console.not_asked': 'This sign-in was not begun here; begin again',
  'session.locked': 'Too many attempts',
  'session.required': 'You are not signed in any more',
  'password.weak': 'This password is too easy to guess',
  'identity.forbidden': 'Your roles do not permit this',
  'operation.refused': 'A safety rule speaks against it',
  'control.not_leading': 'The control plane is changing its leader; nothing was done',
  'store.unavailable': 'The control plane cannot write at the moment; nothing was done',
  'resource.revision_conflict': 'Somebody else has just changed this',
  'resource.already_exists': 'This exists already',
  'resource.not_found': 'This does not exist',
  'request.invalid': 'Something in this is not valid',
  'query.refused': 'This is no query Prometheus understands',
  'figures.unavailable': 'Figures and logs cannot be had at the moment; the bank goes on without them',
};

const rules: Names = {
  'one-home': 'Only one home',
  'nothing-lost': 'Nothing lost',
  'target-ready': 'Target is ready',
  'serving-minimum': 'Enough data centers serve',
  capacity: 'There is room',
  'one-operation': 'One operation at a time',
  'moves-at-once': 'Not too many at once',
  flapping: 'Not again and again',
};

const roles: Record<Role, string> = {
  administrator: 'Administrator',
  operator: 'Operator',
  approver: 'Approver',
  'application-team': 'Application team',
  member: 'Member credit union',
  auditor: 'Auditor',
};

const mayDo: Record<Role, string> = {
  administrator: 'says who works here, and what the platform consists of',
  operator: 'moves units, leads customers elsewhere',
  approver: 'approves what an operator has asked for',
  'application-team': 'says how applications run',
  member: 'sees how the platform is',
  auditor: 'reads everything and changes nothing',
};

function sentence({ units, others, risk }: Summary): string {
  const first = others[0];
  if (units === 0) return 'There are no units yet';
  if (!first) {
    const serve = units === 1 ? 'The unit serves' : `All ${units} units serve`;
    if (!risk) return `${serve}; nothing could be lost`;
    return risk.loss.name === 'some'
      ? `${serve}; the loss of ${risk.home} could lose payments of ${risk.unit}`
      : `${serve}; if ${risk.home} were lost, ${risk.unit} would wait for operators`;
  }
  const more = others.length > 1 ? `, and ${others.length - 1} more` : '';
  const since = `since ${duration(first.sinceMs)}`;
  switch (first.activity.name) {
    case 'elects':
      return `${first.unit} has lost its home and is getting another one ${since}${more}`;
    case 'silent':
      return `Nothing is heard of the home of ${first.unit}${more}`;
    case 'forms':
      return `${first.unit} is being made ${since}${more}`;
    default:
      return `${first.unit} is changing its home ${since}${more}`;
  }
}

function rest({ units, others }: Summary, rate: Rate | null): string {
  const serving = units - others.length;
  const all = others.length === 0 || serving === 0;
  const serve = all ? '' : serving === 1 ? 'The other unit serves. ' : `The other ${serving} units serve. `;
  if (!rate) return serve;
  if (rate.answered === 0) return `${serve}No requests at the moment.`;
  const failed = rate.failed === 0 ? 'none fails' : `${figure(rate.failed)} of them fail`;
  return `${serve}${figure(rate.answered)} requests a second; ${failed}.`;
}

/** One unit by its name, several by their number. */
const few = (units: string[]) => (units.length === 1 ? (units[0] ?? '') : `${units.length} units`);

function notice(about: Notice['about']): string {
  switch (about.name) {
    case 'unverified':
      return `Unknown whether all commits of ${about.unit} in ${about.dc} were replicated`;
    case 'replicaError':
      return `The database of ${about.unit} in ${about.dc} reports an error`;
    case 'drift':
      return `Configuration drift: ${about.setting} of ${about.unit} was overridden in ${about.dc}`;
    case 'degraded':
      return `Durability of ${few(about.units)} is degraded`;
    case 'operators':
      return `${few(about.units)} would wait for operators if the home were lost`;
    case 'failovers':
      return `${about.unit} has failed over ${about.count} times in a row`;
    case 'agent':
      return `Nothing is heard of ${about.dc}${about.ageMs === null ? '' : ` for ${duration(about.ageMs)}`}`;
    case 'gateway':
      return `The gateway of ${about.dc} is not heard`;
    case 'instance':
      return `${about.instance} in ${about.dc} is not ready`;
    case 'approval':
      return `${about.askedBy} has asked for something that waits for approval`;
    case 'leaderless':
      return 'No control server leads: nothing is decided, payments go on';
    case 'store':
      return 'The control store needs room';
    case 'unreadable':
      return `The record ${about.key} cannot be read`;
  }
}

function work(work: Work): string {
  switch (work.name) {
    case 'move':
      return `Move ${work.unit} to ${work.to}`;
    case 'failover':
      return `Failover of ${work.unit} from ${work.from}`;
    case 'force-promote':
      return `Promote ${work.unit} in ${work.to} without proof`;
    case 'run-alone':
      return `Let ${work.unit} acknowledge alone`;
    case 'restore':
      return 'Control store put back from a backup';
    case 'recover':
      return `Control store re-formed from ${work.from}`;
    case 'change-user':
      return userChange(work.user, work.change);
    case 'delete':
      return `Delete ${work.kind}/${work.object}`;
    case 'join':
      return `Let a machine become the agent of ${work.dc}`;
    case 'drill':
      return drills.drill.work(work);
  }
}

function userChange(user: string, change: UserChange): string {
  switch (change.to) {
    case 'set': {
      const as = change.roles.map((grant) => named(roles, grant)).join(', ');
      if (change.new) return `Let ${user} in as ${as}`;
      return change.disabled ? `${user} may not sign in: ${as}` : `${user} becomes ${as}`;
    }
    case 'reset':
      return `Replace what ${user} signs in with`;
    case 'delete':
      return `Delete the user ${user}`;
  }
}

function activity(activity: Activity): string {
  switch (activity.name) {
    case 'serves':
      return 'serves';
    case 'moves':
      return `moves to ${activity.to}`;
    case 'elects':
      return 'has lost its home';
    case 'forms':
      return 'is being made';
    case 'silent':
      return 'home not heard';
  }
}

const loss = {
  cost(loss: Loss): string {
    switch (loss.name) {
      case 'nothing':
        return 'nothing is lost';
      case 'some':
        return loss.behind ? `up to ${duration(loss.behind.lag_ms)} of payments` : 'not known';
      case 'operators':
        return 'waits for operators';
      case 'between':
        return 'is between homes';
    }
  },
  then: (loss: Loss): string => ('to' in loss ? `${loss.to} takes over` : ''),
};

export const en = {
  ...places,
  ...drills,
  ...growth,
  ...rescue,
  ...signals,
  skip: 'Skip to the content',
  sections: 'Sections',
  nothingHere: 'There is nothing at this address',
  reading: 'Asking how the bank is…',
  notPermitted: 'Your roles do not permit this',
  unit: 'Unit',
  home: 'home',
  more: 'Show more',
  close: 'Close',
  cancel: 'Cancel',
  light: 'Light',
  dark: 'Dark',
  duration,
  perSecond: (value: string) => `${value}/s`,
  since: (moment: string) => `since ${moment}`,
  steps,
  problems,
  rules,
  roles,
  mayDo,
  notice,
  work,
  activity,
  loss,
  contact: {
    none: 'The control plane does not answer. Trying again…',
    lost: (since: string) => `The control plane has not answered since ${since}.`,
    asOf: (clock: string) => `What you see is as of ${clock}.`,
    goesOn: 'Payments go on without it.',
    back: 'The control plane answers again.',
    missing: 'This page could not be loaded.',
    reload: 'Load the console again',
  },
  signIn: { title: 'Sign in', user: 'Name', password: 'Password', code: 'Code of your authenticator, or a recovery code', go: 'Sign in', by: (provider: string) => `Sign in by ${provider}` },
  password: {
    title: 'Set a password',
    why: (user: string) => `${user}, the one you came with works once. Choose one that only you know.`,
    old: 'Password until now',
    new: 'New password',
    again: 'The same again',
    rule: 'At least 12 characters; a few words make a good one.',
    differ: 'The two are not the same.',
    set: 'Set password',
  },
  account: {
    until: (moment: string) => `Signed in until ${moment}`,
    change: 'Change password',
    signOut: 'Sign out',
  },
  overview: { title: 'Overview', sentence, rest, lately: 'Lately', attention: 'What wants a look', more: (count: number) => `${count} more units` },
  factor: {
    title: 'Second factor',
    has: 'Signing in takes a code of your authenticator.',
    hasNot: 'Signing in takes your password only. A second factor keeps out who has guessed it.',
    scan: 'Read this with an authenticator on your telephone, or type the secret there.',
    picture: 'Picture for an authenticator',
    old: 'Code of the one you have until now, or a recovery code',
    code: 'Code it shows',
    set: 'Set up',
    recovery: 'Your recovery codes:',
    once: 'They are shown once. Each is good once instead of a code, for the day your telephone is lost: keep them elsewhere.',
  },
  tokens: {
    title: 'Tokens',
    what: 'Programs ask with them, and so does the command line after “dujiang login”.',
    none: 'There are none.',
    used: (moment: string) => `used last ${moment}`,
    unused: 'never used',
    until: (moment: string) => `holds until ${moment}`,
    end: 'End',
    label: 'What it is for',
    days: 'Days it holds',
    make: 'Make a token',
    made: 'The token:',
    once: 'It is shown once: dujiang login --with-token',
  },
  picture: {
    title: 'Units and their replicas over the data centers',
    access: 'Requests come in',
    region: (name: string) => `Region ${name}`,
    ifLost: 'If its home is lost',
    silent: 'not heard',
    noGateway: 'gateway not heard',
    gatewayWell: 'gateway well',
    holds: (count: number) => `${count} requests wait`,
    failing: (rate: string) => `${rate}/s fail`,
    inStep: 'in step',
    behind: (ms: number) => `${duration(ms)} behind`,
  },
  legend: {
    requests: 'customers’ requests on their way to their unit',
    home: 'home, with its requests per second',
    synchronous: 'replica that commits wait for',
    asynchronous: 'replica that follows by itself',
    moves: 'moves, or has just moved',
  },
  units: {
    title: 'Units',
    none: 'There are no units yet.',
    unknown: 'There is no unit of this name. All there are:',
    find: 'Find by name, home or application',
    home: 'Home',
    state: 'State',
    epoch: 'Epoch',
    requests: 'Requests',
    replicas: 'Replicas',
    durability: 'Durability',
    application: 'Application',
    slots: 'Slots',
    history: 'History',
  },
  durability: { zero: 'zero loss', bounded: 'bounded', degraded: 'degraded', unknown: 'unknown' },
  replicas: {
    unknown: 'not heard',
    init: 'is being made',
    clone: 'is being copied',
    rewind: 'is being rewound',
    rebuild: 'is being rebuilt',
    damaged: 'is damaged',
    stopped: 'stopped',
    starting: 'starting',
    detached: 'detached',
    follows: 'follows',
    connecting: 'connecting',
    primary: 'home',
    closed: 'home, closed',
  },
  links: { synchronous: 'commits wait for it', asynchronous: 'by itself', none: 'nothing arrives' },
  replica: {
    place: 'Data center',
    copies: 'Copies',
    bytes: 'Behind',
    time: 'Time',
    transfers: 'Transfers',
    position: 'Log position',
    note: 'What its agent says',
  },
  move: {
    ask: 'Move…',
    atWork: 'Something is at work on it',
    title: (unit: string) => `Move ${unit}`,
    where: (home: string) => `It is at home in ${home}. Where to?`,
    ready: 'is ready',
    will: 'What will happen',
    steps: (from: string, to: string, epoch: number) => [
      'Gateways let requests of this unit wait.',
      `${from} finishes what it has begun and closes its database.`,
      `${to} proves that it has every payment, and serves under epoch ${epoch}.`,
      'The requests that waited go there.',
    ],
    back: 'Customers notice a wait of less than a second, usually. Until the new home begins, the way back is open.',
    go: (unit: string, to: string) => `Move ${unit} to ${to}`,
  },
  states: {
    awaiting: 'waits for approval',
    pending: 'about to begin',
    running: 'at work',
    succeeded: 'done',
    failed: 'failed',
  },
  operations: {
    title: 'Operations',
    none: 'Nothing has happened yet: no move, no failover, no drill.',
    unknown: 'Nothing of this name is known.',
    what: 'What',
    outcome: 'Outcome',
    began: 'Began',
    took: 'Took',
    askedBy: 'Asked by',
    askedFor: (by: string, at: string) => `Asked for by ${by}, ${at}.`,
    steps: 'Steps',
  },
  approval: {
    waiting: 'Waits for a second person',
    askedBy: (name: string) => `Asked for by ${name}.`,
    by: (name: string) => `Approved by ${name}.`,
    until: (moment: string) => `Can be approved until ${moment}.`,
    another: 'Somebody else has to approve it',
    look: 'Look and approve…',
    missing: (dc: string) => `May be missing in ${dc}`,
    transfers: (count: number) => `${count} transfers`,
    unheard: (ms: number) => `and whatever was acknowledged in ${duration(ms)} after the last report`,
    unknown: 'It is not known: nothing was heard of both.',
    alone: (home: string) =>
      `Its home acknowledges by itself from then on: if ${home} is lost before another replica streams, so is what it acknowledged.`,
    why: 'Why it cannot be proven',
    expires: 'Can be approved until',
    approve: 'Approve',
    refuse: 'Refuse',
    withdraw: 'Withdraw',
    needed: 'Somebody else has to approve this. It is done once they have, and forgotten if nobody has in time.',
    firstHalf: (name: string) => `First half of the one-time password of ${name}:`,
    secondHalf: (name: string) => `It is done. Second half of the one-time password of ${name}:`,
    halves: 'It is shown once. The other one of you two is told the other half; only the user gets both, and types them with a hyphen between.',
  },
  evidence: {
    title: 'Evidence',
    none: 'There is no signed report of it.',
    recovery: 'Time until each layer served again',
    timeline: 'Timeline',
    after: 'Seconds',
    layer: 'Layer',
    detail: 'Detail',
    requests: (held: number, ms: number, failed: number) =>
      held === 0 && failed === 0
        ? 'No request had to wait and none failed.'
        : `${held} requests waited, the longest ${duration(ms)}; ${failed === 0 ? 'none' : failed} failed.`,
    books: 'Books',
    found: (acknowledged: number, violations: number, unknown: number, lost: number) =>
      `${acknowledged} acknowledged payments, ${lost} lost, ${violations} violations, ${unknown} of unknown outcome`,
    figures: 'Figures',
    limit: (limit: string) => `of at most ${limit}`,
    rules: 'Safety rules',
    signed: (moment: string) => `Ended ${moment}. Signed with the key`,
    check: 'Whoever has the key checks it with',
    save: 'Save the report',
  },
  layers: { control: 'Control', data: 'Data', access: 'Access', application: 'Application' },
  audit: {
    title: 'Audit',
    none: 'There is no entry like this.',
    at: 'When',
    user: 'Who',
    action: 'Action',
    object: 'Object',
    result: 'Result',
    from: 'From',
    find: 'Find',
    change: 'Change',
    before: 'Before',
    after: 'After',
    results: { done: 'done', awaiting: 'waits for approval', begun: 'begun' },
    via: { certificate: 'certificate', session: 'console', password: 'password', provider: 'identity provider', token: 'token' },
  },
  users: {
    title: 'Users',
    add: 'Add a user',
    name: 'Name',
    display: 'Full name',
    roles: 'Roles',
    places: 'Roles for single data centers',
    since: 'Since',
    change: 'Change',
    active: 'active',
    disabled: 'may not sign in',
    invited: 'has a one-time password',
    program: 'a program',
    secured: 'active, with a second factor',
    service: 'A program: it has tokens and no password',
    locked: (moment: string) => `locked until ${moment}`,
    disable: 'May not sign in',
    reset: 'New one-time password',
    save: 'Save',
    secret: (name: string) => `The one-time password of ${name}:`,
    once: 'It is shown once. It works until they have set their own.',
  },
};

/** What every language has to say. A text that is missing does not compile. */
export type Dictionary = typeof en;
