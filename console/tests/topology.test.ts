/** Tests the geometry of the topology diagram. */
import { expect, test } from 'vitest';
import { CROSSING, crossingPath, ingressPath, layoutTopology, replicationPath, sparkline } from '../src/model/topology';
import { HISTORY_LENGTH } from '../src/model/traffic';
import { DATA_CENTERS, testStatus, testUnit } from './fixtures';

const status = testStatus(testUnit('unit-1', 'chengdu-1'), testUnit('unit-2', 'chengdu-2'));
const units = ['unit-1', 'unit-2'];

test.each([320, 390, 820, 1_240, 2_400])('fits %i pixels without overlap', (available) => {
  const { columns, lanes, regions, width, height } = layoutTopology(status, DATA_CENTERS, units, available);
  expect(regions.map(({ name }) => name)).toEqual(['chengdu', 'guiyang']);
  expect(columns.map(({ dc }) => dc)).toEqual(['chengdu-1', 'chengdu-2', 'guiyang-1']);
  for (const [n, column] of columns.entries()) {
    const next = columns[n + 1];
    expect(column.x + column.width).toBeLessThanOrEqual(next?.x ?? width);
  }
  expect(lanes[1]!.y).toBeGreaterThan(lanes[0]!.middle);
  expect(height).toBeGreaterThan(lanes[1]!.middle);
});

test('draws straight or arched replication links', () => {
  const { columns, lanes } = layoutTopology(status, DATA_CENTERS, units, 1_240);
  const [lane] = lanes;
  expect(replicationPath(columns, lane!, 'chengdu-1', 'chengdu-2')).toMatch(/^M[\d.]+ [\d.]+H[\d.]+$/);
  expect(replicationPath(columns, lane!, 'guiyang-1', 'chengdu-1')).toMatch(/C/);
  expect(replicationPath(columns, lane!, 'chengdu-1', 'nowhere')).toBe('');
});

test('connects gateways to primaries', () => {
  const { columns, lanes } = layoutTopology(status, DATA_CENTERS, units, 1_240);
  const [from, to] = [columns[0]!, columns[1]!];
  const { top, bottom } = CROSSING;
  expect(crossingPath(from, to)).toMatch(new RegExp(`^M${from.middle} ${top}C.* ${to.channel} ${bottom}$`));
  const path = ingressPath(to, lanes[1]!);
  expect(path.startsWith(`M${to.channel} ${bottom}V`)).toBe(true);
  expect(Number(/H([\d.]+)$/.exec(path)?.[1])).toBeLessThan(to.middle);
});

test('right-aligns sparklines and keeps gaps', () => {
  const box = { x: 0, y: 0, width: HISTORY_LENGTH - 1, height: 20 };
  const now = HISTORY_LENGTH - 1;
  expect(sparkline([0, 5, null, 10, 10], box, 10).line).toBe(`M${now - 4}.0 20.0L${now - 3}.0 10.0M${now - 1}.0 0.0L${now}.0 0.0`);
  expect(sparkline([null, 3], box, 10)).toEqual({ line: '', area: '' });
});
