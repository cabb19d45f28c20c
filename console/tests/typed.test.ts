/** Tests the reading of typed numbers, dates and times. */
import { expect, test } from 'vitest';
import { readDecimal, readPeriod, readTime } from '../src/model/typed';

test.each([
  ['1250', '1250'],
  [' １，２５０。５０ ', '1250.50'],
  ['1 000 000', '1000000'],
  ['－007', '-7'],
  ['.5', '0.5'],
  ['1.1万', '11000'],
  ['1.23456万', '12345.6'],
  ['2亿', '200000000'],
  ['\u200e12\u00a0', '12'],
  ['9007199254740993', '9007199254740993'],
])('reads the number %s', (text, expected) => expect(readDecimal(text)).toBe(expected));

test.each(['', '.', '万', '1,5', '12,34,567', '1.000,50', '1e3', '0x10', '1 2', '五'])('refuses the number %s', (text) => expect(readDecimal(text)).toBeUndefined());

test.each([
  ['2026-11', '2026-11'],
  ['2027/1', '2027-01'],
  ['２０２７年１月', '2027-01'],
  ['202701', '2027-01'],
  ['2027.1.3', '2027-01-03'],
  ['2027年1月3号', '2027-01-03'],
  ['20270103', '2027-01-03'],
])('reads the period %s', (text, expected) => expect(readPeriod(text)).toBe(expected));

test.each(['2027', '2027-13', '2027-02-29', '2027-01-00', '2027-01-', '1/3/2027', '2027-01-03 9:30'])('refuses the period %s', (text) => expect(readPeriod(text)).toBeUndefined());

test.each([
  ['2027-01-03T09:30:00Z', '2027-01-03T09:30:00Z'],
  ['2027-01-03 09:30:05.123456+08', '2027-01-03T01:30:05.123456Z'],
  ['2027-01-03 09:30:00 UTC+8', '2027-01-03T01:30:00Z'],
  ['2027-01-03 09:30 -05:30', '2027-01-03T15:00:00Z'],
])('reads the time with a zone %s', (text, expected) => expect(readTime(text)).toBe(expected));

test.each([
  ['2027/1/3', [0, 0, 0]],
  ['2027-01-03 9:30', [9, 30, 0]],
  ['２０２７年１月３日　１４：０５：０６', [14, 5, 6]],
  ['2027年1月3日14时5分6秒', [14, 5, 6]],
  ['2027年1月3日 下午3点', [15, 0, 0]],
  ['2027/1/3 下午 12:10:00', [12, 10, 0]],
])('reads the local time %s', (text, [hour, minute, second]) => {
  expect(Date.parse(readTime(text)!)).toBe(new Date(2027, 0, 3, hour, minute, second).getTime());
});

test.each(['2027-01', '2027-02-30 9:30', '2027-01-03 25:00', '2027-01-03 9:60', '2027-01-03 9', '2027/1/3 晚上12点', '2027-01-03 9:30 CST', '9:30'])('refuses the time %s', (text) =>
  expect(readTime(text)).toBeUndefined(),
);
