/** Tests joining query results into activity tables. */
import { expect, test } from 'vitest';
import { activityRows, activityTables } from '../src/model/database-activity';

const vector = (label: string, values: Record<string, number>) => {
  return {
    result: Object.entries(values).map(([name, value]) => ({ metric: { [label]: name }, value: [0, String(value)] as [number, string] })),
  };
};

test('sorts by the first column and keeps gaps', () => {
  const locks = activityTables('unit-1', 'chengdu-1').find(({ name }) => name === 'locks')!;
  const held = vector('mode', { AccessShareLock: 3, RowExclusiveLock: 40 });
  expect(activityRows(locks, [held, vector('mode', { AccessShareLock: 1, ExclusiveLock: 2 })])).toEqual([
    { name: 'RowExclusiveLock', values: [40, null] },
    { name: 'AccessShareLock', values: [3, 1] },
  ]);
  expect(activityRows(locks, [vector('mode', {}), held])).toEqual([]);
});
