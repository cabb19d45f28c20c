/** Response types of the Prometheus and Alertmanager APIs, which the API server proxies but does not describe. */

export type Labels = Record<string, string>;

/** Unix time in seconds, and the value. */
type Sample = [number, string];

export interface Vector {
  result: { metric: Labels; value: Sample }[];
}

export interface Matrix {
  resultType: 'matrix';
  result: { metric: Labels; values: Sample[] }[];
}

export interface Alert {
  labels: Labels;
  annotations: Labels;
  state: 'pending' | 'firing';
  activeAt: string;
  value: string;
}

export interface Rule {
  type: 'alerting' | 'recording';
  name: string;
  query: string;
  /** The `for` clause in seconds. */
  duration?: number;
  labels?: Labels;
  annotations?: Labels;
  alerts?: Alert[];
  health: 'ok' | 'err' | 'unknown';
  lastError?: string;
}

export interface RuleGroup {
  name: string;
  rules: Rule[];
}

export interface Silence {
  id: string;
  status: { state: 'pending' | 'active' | 'expired' };
  matchers: { name: string; value: string }[];
  endsAt: string;
  createdBy: string;
  comment: string;
}

export interface AlertmanagerAlert {
  labels: Labels;
  annotations?: Labels;
  startsAt?: string;
  status: { silencedBy: string[] };
}
