/** Tests the timing, history and controls of operations. */
import { expect, test } from 'vitest';
import type { EvidenceSummary, Operation, OperationState } from '../src/api/generated';
import { en } from '../src/i18n/en';
import {
  availableControls,
  concurrentOperations,
  elapsedMs,
  eventLabel,
  formatChangedValue,
  newestFirst,
  operationHistory,
  targetUnit,
} from '../src/model/operation';
import { AT, testResource } from './fixtures';

const at = (ms: number) => new Date(AT + ms).toISOString();

function move(name: string, state: OperationState, ...times: number[]): Operation {
  const events = times.map((ms) => ({ name: 'holding', at: at(ms), epoch: 3, reason: '' }));
  const spec = { type: 'move', params: { unit: 'unit-1', to: 'chengdu-2' } };
  return testResource<Operation>('Operation', name, spec, { state, events });
}

test('measures elapsed time', () => {
  expect(elapsedMs(move('a', 'succeeded', 0, 100, 312), AT + 9_000)).toBe(312);
  expect(elapsedMs(move('a', 'running', 0, 100), AT + 9_000)).toBe(9_000);
  expect(elapsedMs(move('a', 'pending'), AT)).toBe(0);
});

test('joins operations and reports', () => {
  const operations = [move('old', 'succeeded', 0), move('new', 'running', 5_000)];
  const report = (id: string, ms: number): EvidenceSummary => {
    return { id, kind: 'drill', subject: id, outcome: 'succeeded', started_at: at(ms), digest: '', requested_by: 'li' };
  };
  const rows = operationHistory(newestFirst(operations), [report('old', 0), report('drill-1', 2_000)]);
  expect(rows.map(({ id, operation, evidence }) => [id, operation !== undefined, evidence !== undefined])).toEqual([
    ['new', true, false],
    ['drill-1', false, true],
    ['old', true, true],
  ]);
});

test('translates known events', () => {
  expect(eventLabel(en.events, 'holding for chengdu-2')).toBe('Holding requests');
  expect(eventLabel(en.events, 'first success')).toBe('First successful request');
  expect(eventLabel(en.events, 'something new')).toBe('something new');
});

test('finds operations during a drill', () => {
  const spec = { type: 'drill', params: {}, target: { kind: 'datacenters', name: 'chengdu-1' } };
  const drill: Operation = { ...move('drill', 'running', 1_000, 5_000), spec };
  const others = [move('before', 'succeeded', 0), move('within', 'succeeded', 2_000), move('after', 'running', 6_000)];
  const names = (drill: Operation) => concurrentOperations([drill, ...others], drill).map(({ metadata }) => metadata.name);
  expect(names(drill)).toEqual(['within', 'after']);
  expect(names({ ...drill, status: { ...drill.status, state: 'succeeded' } })).toEqual(['within']);
  expect(targetUnit(drill)).toBeNull();
  expect(targetUnit({ ...drill, spec: { ...spec, target: { kind: 'units', name: 'unit-1' } } })).toBe('unit-1');
});

test.each([
  [{}, ['pause', 'cancel']],
  [{ paused: true }, ['resume', 'cancel']],
  [{ abort: 'cancelled' }, []],
  [{ step: { name: 'promote', since: at(0), irreversible: true } }, []],
  [{ state: 'awaiting' }, []],
  [{ state: 'succeeded' }, []],
] as const)('offers controls for %j', (status, expected) => {
  const operation = move('a', 'running');
  expect(availableControls({ ...operation, status: { ...operation.status, ...status } })).toEqual(expected);
});

test('shows a changed value in full, with its invisible characters', () => {
  const long = 'x'.repeat(5_000);
  const shown = [undefined, '', false, long, 'a\n\u202eb'].map(formatChangedValue);
  expect(shown).toEqual(['–', '""', 'false', `"${long}"`, 'a\n\\u{202e}b']);
});
