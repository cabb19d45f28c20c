/** PromQL queries of each page's metric panels. */

type RequestPanelName = 'requests' | 'rejections' | 'inFlight' | 'errors' | 'medianLatency' | 'latency';
type JvmPanelName = 'jvmHeap' | 'jvmHeapRatio' | 'jvmNonHeap' | 'jvmGc' | 'jvmThreads' | 'jvmCpu';

export interface Panel {
  name: RequestPanelName | JvmPanelName | 'cpu' | 'cpuUtilization' | 'memory' | 'network' | 'memoryFree' | 'diskFree' | 'lag' | 'diskWrites';
  query: string;
  unit: 'number' | 'seconds' | 'bytes' | 'ratio';
}

/** Formats a PromQL label selector: `{dc="chengdu-1",unit="unit-1"}`. */
export function labelSelector(labels: Record<string, string>): string {
  return `{${Object.entries(labels)
    .map(([name, value]) => `${name}=${JSON.stringify(value)}`)
    .join(',')}}`;
}

const requests = (metric: string, selector: string, by = ''): Panel => ({
  name: 'requests',
  query: `sum${by && ` by (${by}) `}(rate(${metric}${selector}[1m]))`,
  unit: 'number',
});

const latency = (metric: string, selector: string, quantile: 0.5 | 0.99 = 0.99): Panel => ({
  name: quantile === 0.5 ? 'medianLatency' : 'latency',
  query: `histogram_quantile(${quantile}, sum by (le) (rate(${metric}${selector}[5m])))`,
  unit: 'seconds',
});

/** The share of 5xx responses. It is zero without errors, and absent without requests. */
function errors(service: string): Panel {
  const rate = (labels = {}) => requests('dujiang_gateway_calls_total', labelSelector({ service, ...labels })).query;
  return { name: 'errors', query: `(${rate({ status: '5xx' })} or vector(0)) / ${rate()}`, unit: 'ratio' };
}

/** CPU, memory and network panels of the selected processes. */
function processes(selector: string, by = ''): Panel[] {
  const sum = `sum${by && ` by (${by}) `}`;
  return [
    { name: 'cpu', query: `${sum}(rate(process_cpu_seconds_total${selector}[1m]))`, unit: 'number' },
    { name: 'memory', query: `${sum}(process_resident_memory_bytes${selector})`, unit: 'bytes' },
    {
      name: 'network',
      query: ['received', 'sent'].map((direction) => `${sum}(rate(process_network_${direction}_bytes_total${selector}[1m]))`).join(' + '),
      unit: 'bytes',
    },
  ];
}

export const panelsOf = {
  overview: (): Panel[] => [
    latency('dujiang_gateway_request_duration_seconds_bucket', ''),
    { name: 'lag', query: 'max(dujiang_control_replication_lag_seconds)', unit: 'seconds' },
  ],
  unit: (unit: string): Panel[] => [
    requests('dujiang_gateway_requests_total', labelSelector({ unit })),
    latency('dujiang_gateway_request_duration_seconds_bucket', labelSelector({ unit })),
    { name: 'lag', query: `max by (replica) (dujiang_control_replication_lag_seconds${labelSelector({ unit })})`, unit: 'seconds' },
  ],
  database: (unit: string, dc: string): Panel[] => {
    const selector = labelSelector({ process: 'postgres', unit, dc });
    return [
      { name: 'lag', query: `max(dujiang_control_replication_lag_seconds${labelSelector({ unit, replica: dc })})`, unit: 'seconds' },
      { name: 'diskWrites', query: `sum(rate(process_disk_written_bytes_total${selector}[1m]))`, unit: 'bytes' },
      ...processes(selector),
    ];
  },
  trafficPolicy: (service: string, policy: string): Panel[] => {
    const selector = labelSelector({ service, policy });
    const rejected = `${selector.slice(0, -1)},outcome=~"rate_limited|concurrency_limited|circuit_open"}`;
    return [
      requests('dujiang_gateway_policy_requests_total', selector, 'host'),
      { ...requests('dujiang_gateway_policy_requests_total', rejected, 'host'), name: 'rejections' },
      { name: 'inFlight', query: `sum by (host) (dujiang_gateway_policy_in_flight_requests${selector})`, unit: 'number' },
    ];
  },
  application: (service: string): Panel[] => [
    requests('dujiang_gateway_calls_total', labelSelector({ service }), 'dc'),
    errors(service),
    latency('dujiang_gateway_call_duration_seconds_bucket', labelSelector({ service }), 0.5),
    latency('dujiang_gateway_call_duration_seconds_bucket', labelSelector({ service })),
    ...processes(labelSelector({ process: service }), 'dc'),
  ],
  /** Each line is the highest value among a data center's instances, because a sum would hide one exhausted heap. */
  jvm: (labels: Record<string, string>): Panel[] => {
    const perInstance = (series: string) => `sum by (dc, instance) (${series})`;
    const memory = (metric: string, type: string) => perInstance(`${metric}${labelSelector({ ...labels, jvm_memory_type: type })}`);
    const rate = (metric: string) => perInstance(`rate(${metric}${labelSelector(labels)}[1m])`);
    const panel = (name: JvmPanelName, query: string, unit: Panel['unit']): Panel => ({ name, query: `max by (dc) (${query})`, unit });
    const heap = memory('jvm_memory_used_bytes', 'heap');
    return [
      panel('jvmHeap', heap, 'bytes'),
      panel('jvmHeapRatio', `${heap} / ${memory('jvm_memory_limit_bytes', 'heap')}`, 'ratio'),
      panel('jvmNonHeap', memory('jvm_memory_used_bytes', 'non_heap'), 'bytes'),
      panel('jvmGc', rate('jvm_gc_duration_seconds_sum'), 'ratio'),
      panel('jvmThreads', perInstance(`jvm_thread_count${labelSelector(labels)}`), 'number'),
      panel('jvmCpu', rate('jvm_cpu_time_seconds_total'), 'number'),
    ];
  },
  service: (process: string): Panel[] => [
    ...processes(labelSelector({ process }), 'dc').filter(({ name }) => name !== 'network'),
    { name: 'diskFree', query: `min by (dc) (dujiang_sidecar_member_volume_available_bytes${labelSelector({ process })})`, unit: 'bytes' },
  ],
  /** `services` are the ids of its applications, which need no escaping. */
  environment: (services: string[]): Panel[] => {
    const anyOf = `=~"${services.join('|')}"`;
    return [
      requests('dujiang_gateway_calls_total', `{service${anyOf}}`, 'service'),
      ...processes(`{process${anyOf}}`, 'process').filter(({ name }) => name !== 'network'),
    ];
  },
  rollout: (service: string): Panel[] => {
    const rate = (labels = {}) => requests('dujiang_gateway_rollout_requests_total', labelSelector({ service, ...labels }), 'track');
    const buckets = `dujiang_gateway_rollout_request_duration_seconds_bucket${labelSelector({ service })}`;
    return [
      rate(),
      { name: 'errors', query: `(${rate({ status: '5xx' }).query} or 0 * ${rate().query}) / ${rate().query}`, unit: 'ratio' },
      { name: 'latency', query: `histogram_quantile(0.99, sum by (le, track) (rate(${buckets}[1m])))`, unit: 'seconds' },
    ];
  },
  instance: (process: string, dc: string, name: string, address: string, hasSidecar: boolean): Panel[] => {
    const selector = labelSelector({ process, dc, instance: address });
    if (hasSidecar) return [requests('dujiang_sidecar_responses_total', selector), ...processes(labelSelector({ dc, name }))];
    return [
      requests('dujiang_app_requests_total', selector),
      latency('dujiang_app_request_duration_seconds_bucket', selector),
      ...processes(labelSelector({ dc, name })),
    ];
  },
  datacenter: (dc: string): Panel[] => [
    requests('dujiang_gateway_requests_total', labelSelector({ dc }), 'unit'),
    { name: 'cpuUtilization', query: `1 - avg(rate(node_cpu_seconds_total${labelSelector({ dc, mode: 'idle' })}[1m]))`, unit: 'ratio' },
    { name: 'memoryFree', query: `sum(node_memory_MemAvailable_bytes${labelSelector({ dc })})`, unit: 'bytes' },
    { name: 'diskFree', query: `min(node_filesystem_avail_bytes${labelSelector({ dc })})`, unit: 'bytes' },
  ],
};

/** Suggested queries of the Explore page. */
export const EXAMPLE_PANELS = [
  requests('dujiang_gateway_requests_total', '', 'unit'),
  ...panelsOf.overview(),
  ...processes('', 'dc, process'),
];
