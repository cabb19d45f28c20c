/** Tests the reading of OpenAPI documents. */
import { expect, test } from 'vitest';
import { OPERATIONS_MAX, listOperations } from '../src/model/openapi';

test('resolves references and lets operations override the parameters of their path', () => {
  const id = { name: 'id', in: 'path', required: true, schema: { type: ['string', 'null'] } };
  const get = { summary: 'Reads', parameters: [{ $ref: '#/components/id' }], responses: { 404: { $ref: '#/components/missing' } } };
  const item = { parameters: [{ name: 'id', in: 'path' }], put: { requestBody: { content: { 'text/csv': {} } } }, get };
  const { paths } = listOperations({ paths: { '/a/{id}': item }, components: { id, missing: { description: 'Not found' } } });
  expect(paths[0]?.operations).toMatchObject([
    {
      method: 'GET',
      summary: 'Reads',
      parameters: [{ name: 'id', location: 'path', type: 'string | null', required: true }],
      responses: [{ status: '404', description: 'Not found' }],
    },
    { method: 'PUT', parameters: [{ name: 'id', required: false }], body: ['text/csv'] },
  ]);
});

test('ignores malformed parts and cyclic references', () => {
  const cycle = { $ref: '#/cycle' };
  for (const paths of [null, 7, [], { '/a': null }, { '/a': { get: 'text' } }, { '/a': cycle }, { '/a': { $ref: '#/constructor' } }]) {
    expect(listOperations({ paths, cycle }).paths).toEqual([]);
  }
  expect(listOperations(undefined).paths).toEqual([]);
  const get = { summary: {}, parameters: [null, cycle, { name: 1 }, { $ref: 'https://example.com/a' }], responses: [1], requestBody: 1 };
  expect(listOperations({ paths: { '/a': { get } }, cycle }).paths[0]?.operations).toEqual([
    { method: 'GET', summary: '', description: '', deprecated: false, parameters: [], body: [], responses: [] },
  ]);
});

test('limits the number of operations', () => {
  const items = Array.from({ length: OPERATIONS_MAX + 1 }, (_, index) => [`/${index}`, { get: {} }]);
  const { paths, truncated } = listOperations({ paths: Object.fromEntries(items) });
  expect([paths.length, truncated]).toEqual([OPERATIONS_MAX, true]);
});
