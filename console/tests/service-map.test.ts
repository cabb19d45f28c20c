/** Tests the aggregation of calls and the layout of the service map. */
import { expect, test } from 'vitest';
import type { Subscription } from '../src/api/generated';
import { type Calls, errorRatio, listConsumers, toCalls } from '../src/model/calls';
import { dependencyOf, toDependencyCalls } from '../src/model/dependencies';
import { BOX, layoutServiceMap } from '../src/model/service-map';
import { testResource } from './fixtures';

const calls = (caller: string, service: string, api = ''): Calls => ({ caller, service, api, requests: 1, errors: 0 });
/** Each edge is two letters: the caller and the service. */
const layout = (edges: string) => layoutServiceMap(edges.split(' ').map((edge) => calls(edge[0]!, edge[1]!)));

test('counts only 5xx responses as errors', () => {
  const sample = (status: string, count: number) => ({
    metric: { caller: 'a', service: 'b', status },
    value: [0, String(count)] as [number, string],
  });
  const result = [sample('2xx', 6), sample('4xx', 3), sample('5xx', 1)];
  expect(toCalls({ result })).toEqual([{ ...calls('a', 'b'), requests: 10, errors: 1 }]);
});

test('joins producers and consumers by topic, but only within an environment', () => {
  const sample = (process: string, count: string, labels: object, value: number) => ({
    metric: { process, count, ...labels },
    value: [0, String(value)] as [number, string],
  });
  const database = { db_system_name: 'postgresql', db_namespace: 'stock' };
  const edges = toDependencyCalls({
    result: [
      sample('orders', 'sent', { topic: 'order.paid' }, 5),
      sample('stock', 'consumed', { topic: 'order_paid' }, 4),
      sample('other--abcdefghijkl', 'sent', { topic: 'order.paid' }, 3),
      sample('orders', 'statements', database, 8),
      sample('orders', 'failed_statements', database, 2),
    ],
  });
  const edge = (count: number) => edges.find(({ requests }) => requests === count)!;

  expect(dependencyOf(edge(4).caller)).toEqual({ kind: 'topic', system: 'kafka', name: 'order.paid' });
  expect(edge(5).service).toBe(edge(4).caller);
  expect(edge(3).service).not.toBe(edge(4).caller);
  expect(edge(8).service).not.toBe('stock');
  expect([8, 5, 4].map(edge).map(errorRatio)).toEqual([0.25, 0, null]);
});

test('lists idle subscribers and callers without a subscription', () => {
  const subscription = (name: string, spec: object) =>
    testResource<Subscription>('Subscription', name, { api: 'v1', requests_per_second: 1, ...spec }, {});
  const subscriptions = [subscription('shop-v1', { application: 'shop' }), subscription('partner', { key_sha256: '00' })];
  const consumers = listConsumers(subscriptions, [calls('_client', 'bank'), calls('shop', 'bank', 'v1')]);
  expect(consumers.map(({ caller, subscription }) => [caller, subscription?.metadata.name])).toEqual([
    ['shop', 'shop-v1'],
    ['partner', 'partner'],
    ['_client', undefined],
  ]);
});

test('places each service after all its callers, starting from the source of a cycle', () => {
  const order = (edges: string) => layout(edges).nodes.sort((a, b) => a.x - b.x);
  expect(order('ca cb ba').map(({ name }) => name)).toEqual(['c', 'b', 'a']);
  expect(order('ab ba cb').map(({ name }) => name)).toEqual(['c', 'b', 'a']);
});

test('avoids crossings between independent calls', () => {
  const y = Object.fromEntries(layout('ad bc').nodes.map(({ name, y }) => [name, y]));
  expect([y['d'], y['c']]).toEqual([y['a'], y['b']]);
});

test.each(['aa', 'ab ba', 'ab bc ca', 'ab ac ad bc bd cd db cc ed'])('lays out %s without overlap', (graph) => {
  const { width, height, nodes, edges } = layout(graph);
  const boxes = [...nodes, ...edges.map(({ label }) => label)];
  for (const box of boxes) {
    expect(boxes.filter(({ x, y }) => Math.abs(x - box.x) < BOX.width && Math.abs(y - box.y) < BOX.height)).toEqual([box]);
    expect(box.x >= 0 && box.x + BOX.width <= width && box.y >= BOX.height / 2 && box.y + BOX.height / 2 <= height).toBe(true);
  }
  for (const { calls, path } of edges) {
    const [x, y] = path.split(' ').slice(-2).map(Number) as [number, number];
    const target = nodes.find((node) => [0, BOX.width].includes(x - node.x) && Math.abs(y - node.y) < BOX.height / 2);
    expect(target?.name).toBe(calls.service);
  }
});
