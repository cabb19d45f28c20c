/** Tests trace reconstruction. */
import { expect, test } from 'vitest';
import type { LogLine } from '../src/model/log';
import { buildTrace } from '../src/model/trace';

const line = (time: string, message: string, fields: Record<string, unknown>): LogLine => {
  return { time: `2026-12-18T10:00:00.${time}Z`, dc: 'chengdu-1', process: 'bank', level: 'info', message, fields };
};

test('orders spans by parent and start time', () => {
  const spans = buildTrace([
    line('001', 'gateway', { span_id: 'a', parent_id: 'of a client', duration_us: 1_000 }),
    line('0009', 'commit', { span_id: 'd', parent_id: 'b', duration_us: 300 }),
    line('00095', 'request', { span_id: 'b', parent_id: 'a', duration_us: 850 }),
    line('000210', 'queue', { span_id: 'c', parent_id: 'b', duration_us: 10 }),
    line('0005', 'something else', {}),
  ]);
  expect(spans.map(({ name, depth, start }) => [name, depth, start])).toEqual([
    ['gateway', 0, 0],
    ['request', 1, 100],
    ['queue', 2, 200],
    ['commit', 2, 600],
  ]);
  expect(buildTrace([])).toEqual([]);
});

test('shows each span once despite duplicate IDs and cycles', () => {
  const spans = buildTrace([
    line('001', 'request', { span_id: 'a', parent_id: 'b', duration_us: 900 }),
    line('001', 'query', { span_id: 'b', parent_id: 'a', duration_us: 500, span_status: 'error', 'db.query.text': 'SELECT ?' }),
    line('001', 'copy', { span_id: 'a', parent_id: 'a', duration_us: 100 }),
  ]);
  expect(spans.map(({ name, failed, details }) => [name, failed, details])).toEqual([
    ['request', false, []],
    ['query', true, ['SELECT ?']],
    ['copy', false, []],
  ]);
});
