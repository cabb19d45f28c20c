/** Tests number, duration and size formatting. */
import { expect, test } from 'vitest';
import { durationFormatter, formatBytes, formatNumber, formatOffset, withLocalTimes } from '../src/model/format';
import { readTime } from '../src/model/typed';

test('rounds numbers', () => {
  expect([0, 0.314, 4.25, 99.6, 1_234_567].map(formatNumber)).toEqual(['0', '0.31', '4.3', '100', '1 234 567']);
});

test('selects duration units', () => {
  const format = durationFormatter([' s', ' min', ' h', ' d']);
  const ms = [0, 312, 9_000, 119_000, 600_000, 7_200_000, 200_000_000, -5];
  expect(ms.map(format)).toEqual(['0 s', '0.31 s', '9.0 s', '119 s', '10 min', '2 h', '2 d', '0 s']);
});

test('formats sizes like the CLI', () => {
  expect([0, 1_023, 1_024, 1_700 * 2 ** 20, 3 * 2 ** 40].map(formatBytes)).toEqual(['0 B', '1023 B', '1 KiB', '1.6 GiB', '3 TiB']);
});

test('keeps milliseconds in offsets', () => {
  expect(formatOffset(41.4)).toBe('+0.041');
});

test('shows the times of a message as local times that can be typed back, except in commands', () => {
  const time = '2027-01-03T01:30:05.250Z';
  expect(readTime(withLocalTimes(time))).toBe(time);
  expect(withLocalTimes(time)).toMatch(/^2027-01-0\d \d\d:\d\d:05\.250 UTC/);
  for (const kept of [`run \`date ${time}\``, `use --to ${time}`, '2027-13-45T01:30:05Z']) expect(withLocalTimes(kept)).toBe(kept);
});
