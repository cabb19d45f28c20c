/** The databases and Kafka topics of the service map, from the OpenTelemetry metrics that applications report. */
import { type Calls, RATE_WINDOW_MS, increaseQuery } from './calls';
import type { Vector } from './prometheus';
import { withNames } from './scope';

export interface Dependency {
  kind: 'database' | 'topic';
  /** The product, such as `postgresql`. */
  system: string;
  name: string;
}

/** Programs choose the labels, so each application can add only this many series of each metric to the map. */
const SERIES_PER_APPLICATION = 20;
const DATABASE_LABELS = 'db_system_name, db_namespace';

/** For each value of the label `count`, the series and the labels that identify its database or topic. */
const COUNTS = {
  statements: ['db_client_operation_duration_seconds_count', DATABASE_LABELS],
  failed_statements: ['db_client_operation_duration_seconds_count{error_type!=""}', DATABASE_LABELS],
  sent: ['kafka_producer_record_send_total{topic!=""}', 'topic'],
  failed_sends: ['kafka_producer_record_error_total{topic!=""}', 'topic'],
  consumed: ['kafka_consumer_records_consumed_total{topic!=""}', 'topic'],
} as const;

export const DEPENDENCIES_QUERY = Object.entries(COUNTS)
  .map(([count, [series, labels]]) => {
    const busiest = `topk by (process) (${SERIES_PER_APPLICATION}, ${increaseQuery(series, RATE_WINDOW_MS, `process, ${labels}`)})`;
    return `label_replace(${busiest}, "count", "${count}", "", "")`;
  })
  .join(' or ');

/** The name of a node is JSON, so that no program can make the node look like an application. */
const nodeName = (dependency: Dependency, owner: string) => JSON.stringify([dependency, owner]);

/** The database or topic that a node stands for; undefined for an application. */
export const dependencyOf = (node: string): Dependency | undefined => (node.startsWith('[') ? JSON.parse(node)[0] : undefined);

/** Converts the result of `DEPENDENCIES_QUERY` to edges. A database belongs to one application, and a topic to one environment. */
export function toDependencyCalls({ result }: Vector): Calls[] {
  const environmentTag = (process: string) => process.slice(withNames(process).length);
  // Kafka's consumers report the topic `a.b` as `a_b`, and some versions report both names.
  const topicKey = (process = '', topic = '') => `${environmentTag(process)} ${topic.replaceAll('.', '_')}`;
  const dotted = result.filter(({ metric }) => metric['topic']?.includes('.'));
  const topicNames = new Map(dotted.map(({ metric: { process, topic } }) => [topicKey(process, topic), topic]));

  const edges = new Map<string, Calls>();
  for (const { metric, value } of result) {
    const { count = '', process = '', topic, db_system_name: system = '', db_namespace: name = '' } = metric;
    const node = topic
      ? nodeName({ kind: 'topic', system: 'kafka', name: topicNames.get(topicKey(process, topic)) ?? topic }, environmentTag(process))
      : nodeName({ kind: 'database', system, name: withNames(name) }, process);

    // A consumer's metrics do not say whether a record was processed successfully.
    const empty = count === 'consumed' ? { caller: node, service: process, errors: NaN } : { caller: process, service: node, errors: 0 };
    const key = `${empty.caller} ${empty.service}`;
    const calls = edges.get(key) ?? { ...empty, api: '', requests: 0 };
    calls.requests = Math.max(calls.requests, Number(value[1]));
    if (count.startsWith('failed')) calls.errors = Number(value[1]);
    edges.set(key, calls);
  }
  return [...edges.keys()].sort().map((key) => edges.get(key)!);
}
