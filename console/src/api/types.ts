/**
 * The documents of the control API that the console reads, as `/openapi.json` describes them: only fields it uses.
 * Times are RFC 3339, sizes are bytes, and a missing report means *unknown*, never *absent*.
 */

export type Tri = 'True' | 'False' | 'Unknown';

export interface Resource<Spec, Status> {
  kind: string;
  name: string;
  revision: number;
  spec: Spec;
  status: Status;
}

export type DataCenter = Resource<{ region: string; network: string; gateway: { port: number; threads: number } }, object>;

export type Application = Resource<
  {
    program: string;
    args: string[];
    data_centers: string[];
    /** In each of its data centers. */
    instances: number;
    port: number;
    routes: { prefix: string; key: { in: 'segment' | 'header' | 'none'; form?: 'hash' | 'account'; name?: string } }[];
    /** The names customers find it by. */
    dns?: { zone: string; names: string[]; ttl_s: number };
    /** The OIDC provider of its access tokens; without one, the platform issues them. */
    auth?: { issuer: string; audience: string };
  },
  object
> & { labels: Record<string, string> };

export interface SyncSet {
  members: string[];
  need: number;
}

export type Phase =
  | { name: 'forming' }
  | { name: 'serving' }
  | { name: 'holding'; to: string }
  | { name: 'sealing'; to: string }
  | { name: 'electing' }
  | { name: 'promoting'; from: string };

export type Unit = Resource<
  {
    application: string;
    replicas: string[];
    slots: string[];
    durability: 'zero' | 'bounded';
    failover: string;
    port: number;
    buffers_mb: number;
  },
  {
    epoch: number;
    home: string;
    phase: Phase;
    claims: { epoch: number; primary: string; set: SyncSet }[];
    operation?: string;
    last_failover?: { at: string; from: string; in_a_row: number };
    unverified?: { dc: string; epoch: number; since: string | null; until: string | null; reason: string }[];
    reason: string;
    since: string;
  }
>;

export type ReplicaState =
  | { name: 'preparing'; work: string }
  | { name: 'stopped' }
  | { name: 'starting' }
  | { name: 'detached'; epoch: number }
  | { name: 'following'; from: string; epoch: number; streaming: boolean }
  | { name: 'primary'; epoch: number; open: boolean };

export interface ReplicaHealth {
  damage: string | null;
  remedy: string | null;
  replay: { mode: 'running' | 'paused' | 'delayed'; lag_bytes: number; lag_ms: number } | null;
  quarantine: { path: string; cause: string } | null;
  last_request: { requested_at: string; error: string | null } | null;
}

export interface RebuildRequest {
  dc: string;
  epoch: number;
  requested_at: string;
}

export interface ReplicaView {
  known: boolean;
  age_ms: number | null;
  report: {
    state: ReplicaState;
    health?: ReplicaHealth;
    position: { timeline: number; flushed: string } | null;
    replayed: string | null;
    note: string;
    error?: string;
    drift?: { setting: string; source: string; at: string; count: number }[];
  } | null;
  lag_bytes: number | null;
}

export interface Behind {
  bytes: number;
  lag_ms: number;
  transfers: number | null;
}

export interface Exposure {
  durability: { kept: Tri; since: string | null; reason: string };
  automatic: boolean;
  to?: string;
  reason?: string;
  at_risk_bytes: number | null;
  at_risk: Behind | null;
  behind: Record<string, Behind>;
}

export interface UnitView {
  unit: Unit;
  waiting: string;
  replicas: Record<string, ReplicaView>;
  exposure: Exposure;
}

export interface InstanceReport {
  address: string;
  ready: boolean;
  pid: number | null;
  /** How often it was started since its agent was. */
  starts: number;
  note: string;
}

export interface Host {
  cpus: number;
  /** Processes that run or want to, per processor, over the last minute. */
  load_percent: number;
  disk_free_bytes: number;
  disk_bytes: number;
}

export interface AgentView {
  known: boolean;
  age_ms: number | null;
  instances: Record<string, InstanceReport>;
  host?: Host | null;
  versions?: Record<string, string>;
}

/** Requests of a gateway's own clients since it began; it begins at 0 again when it is started anew. */
export interface RequestTotals {
  answered: number;
  failed: number;
}

export interface GatewayView {
  known: boolean;
  age_ms: number | null;
  report: {
    table: number;
    held: Record<string, number>;
    requests?: Record<string, RequestTotals>;
  } | null;
}

export interface Status {
  at: string;
  /** The control server that decides; empty while there is none. */
  leader: string;
  revision: number;
  routing: number;
  units: Record<string, UnitView>;
  agents: Record<string, AgentView>;
  gateways: Record<string, GatewayView>;
  store: { bytes: number; quota_bytes: number; alarm?: string } | null;
  /** Data centers that customers are led away from. */
  drained?: Record<string, { asked_by: string; at: string }>;
  unreadable?: Record<string, string>;
}

export type Work =
  | { name: 'move'; unit: string; to: string }
  | { name: 'failover'; unit: string; from: string }
  | { name: 'force-promote'; unit: string; to: string }
  | { name: 'run-alone'; unit: string }
  | { name: 'restore'; taken_at: string; revision: number }
  | { name: 'recover'; from: string }
  | { name: 'change-user'; user: string; change: UserChange }
  | { name: 'delete'; kind: string; object: string }
  | { name: 'join'; dc: string; token: string }
  | ({ name: 'drill' } & Ordered);

/** What a drill does: a data center is lost, the primary of a unit crashes, or the unit moves so many times. */
export interface Ordered {
  kind: string;
  object: string;
  moves?: number;
  seconds: number;
  rate: number;
}

export type UserChange =
  | { to: 'set'; new: boolean; display: string; roles: Grant[]; disabled: boolean; service: boolean }
  | { to: 'reset' }
  | { to: 'delete' };

export interface Step {
  name: string;
  at: string;
  epoch: number;
  reason: string;
}

export interface Missing {
  to: string;
  known: Behind | null;
  unheard_ms: number;
  reason: string;
}

export type OperationState = 'awaiting' | 'pending' | 'running' | 'succeeded' | 'failed';

export type Operation = Resource<
  { work: Work; asked_by: string },
  { state: OperationState; steps: Step[]; approval?: { missing?: Missing; expires_at: string; by?: string } }
>;

/** An operation, and half of a user's one-time password: told once, one to who asks, the other to who approves. */
export type OperationReply = Operation & { half_password?: string };

export interface Takeover {
  unit: string;
  dc: string;
  home: boolean;
  checks: { aspect: string; holds: boolean; detail: string }[];
}

/** A takeover that is tried on a copy. */
export interface Examined {
  id: string;
  /** In the agent's words. */
  doing: string;
  /** Once it is over. */
  findings?: {
    identities: { of: string; trouble?: string }[];
    trial?: { outcome: 'promoted'; promoted_ms: number } | { outcome: 'refused' | 'failed'; why: string };
  };
}

export interface EvidenceLine {
  id: string;
  kind: 'move' | 'failover' | 'drill';
  subject: string;
  outcome: 'succeeded' | 'failed';
  began: string;
  asked_by: string;
}

export interface Envelope {
  payloadType: string;
  payload: string;
  signatures: { keyid: string; sig: string }[];
}

export type Layer = 'control' | 'data' | 'access' | 'application';

export interface Report extends EvidenceLine {
  conclusion: string;
  ended: string;
  approved_by?: string[];
  units: {
    unit: string;
    from: string | null;
    to: string | null;
    epoch: number | null;
    timeline: { at: string; after_ms: number; layer: Layer; what: string; detail: string }[];
    recovery_ms: Partial<Record<Layer, number>>;
    requests?: { held: number; longest_hold_ms: number; failed: number; gateways: number };
  }[];
  /** Without `holds` a rule was not asked. */
  rules?: { name: string; holds?: boolean; detail: string }[];
  figures?: { name: string; value: number; unit: string; limit?: number }[];
  books?: { acknowledged: number; refused: number; unknown: number; violations: number; lost?: number };
  remarks?: string[];
  versions: Record<string, string>;
  previous?: { id: string; digest: string };
}

export type Role = 'administrator' | 'operator' | 'approver' | 'application-team' | 'member' | 'auditor';

/** A role, for everything or for one data center: `operator@chengdu-1`. */
export type Grant = Role | `${Role}@${string}`;

export interface Session {
  user: string;
  roles: Grant[];
  csrf: string;
  expires_at: string | null;
  must_change_password: boolean;
  /** Signing in takes a code of an authenticator. */
  second_factor: boolean;
  may: string[];
}

/** What begins a sign-in at the identity provider; all but `url` is sent with the answer. */
export interface SignInOffer {
  provider: string;
  url: string;
  state: string;
  verifier: string;
  nonce: string;
}

/** What an authenticator reads; `uri` as a picture. */
export interface FactorOffer {
  secret: string;
  uri: string;
}

/** A token by which a program asks. */
export interface AccessToken {
  id: string;
  label: string;
  roles: Grant[];
  created_by: string;
  created_at: string;
  expires_at: string;
  /** The same as `created_at` if it never was. */
  used_at: string;
}

export interface User {
  name: string;
  /** That of the record: a change says which one it is of. */
  revision: number;
  display: string;
  roles: Grant[];
  disabled: boolean;
  /** A program: it has tokens and no password. */
  service: boolean;
  must_change_password: boolean;
  second_factor: boolean;
  created_at: string;
  locked_until?: string;
  /** Told once, to who has made the user or reset the password. */
  one_time_password?: string;
}

export interface AuditEntry {
  seq: number;
  at: string;
  user: string;
  via: 'certificate' | 'session' | 'password' | 'provider' | 'token';
  from: string;
  action: string;
  object: string;
  before: unknown;
  after: unknown;
  approval: string | null;
  result: string;
  digest: string;
}

/** RFC 9457. `code` is stable; `detail` says what was wrong here and what to do. */
export interface Problem {
  code: string;
  title: string;
  status: number;
  detail?: string;
  retry_after?: number;
}
