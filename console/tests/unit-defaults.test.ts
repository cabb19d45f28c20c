/** Tests the suggested values for a new unit. */
import { expect, test } from 'vitest';
import { freeSlots, nextUnitName } from '../src/model/unit-defaults';
import { testUnit } from './fixtures';

const owning = (name: string, slots: string[], application = 'bank') => {
  const { unit: resource } = testUnit(name, 'chengdu-1');
  return { ...resource, spec: { ...resource.spec, application, slots } };
};

test('suggests unused slots, name and port', () => {
  const units = [owning('unit-2', ['100-199', '16000-16383']), owning('unit-10', ['0-99', '300-300'])];
  expect(freeSlots(units, 'bank')).toEqual(['200-299', '301-15999']);
  expect(freeSlots(units, 'cards')).toEqual(['0-16383']);
  expect(freeSlots([owning('unit-1', ['0-16383'])], 'bank')).toEqual([]);
  expect([nextUnitName(units), nextUnitName([])]).toEqual(['unit-11', 'unit-1']);
});
