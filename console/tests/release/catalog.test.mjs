/** Checks that everything the server can say has a Chinese translation. A release needs that, but `npm test` does not. */
import { expect, test } from 'vitest';
import { zh } from '../../src/i18n/zh';
import { catalog } from '../../src/i18n/zh/server';
import composed from '../../src/i18n/zh/server/composed.json';
import { messages, names } from '../messages/extract.mjs';

const extracted = messages();

test('every message is in the catalog', () => {
  const missing = [...extracted].filter(([message]) => !Object.hasOwn(catalog, message));
  const entries = missing.map(([message, file]) => `${file}.json: ${message}`);
  expect(entries, 'add these to src/i18n/zh/server, with null for what no user reads').toEqual([]);
});

test('the catalog has no obsolete message', () => {
  expect(Object.keys(catalog).filter((message) => !extracted.has(message) && !(message in composed))).toEqual([]);
});

test.each(Object.entries(names()))('all %s have a label', (table, all) => {
  const labels = table === 'kinds' ? zh.resources.kinds : zh[table];
  const missing = all.map((name) => name.toLowerCase().replaceAll(' ', '_')).filter((name) => !Object.hasOwn(labels, name));

  expect(all.length).toBeGreaterThan(20);
  expect([...new Set(missing)], 'add these to src/i18n/zh/names.json').toEqual([]);
});
