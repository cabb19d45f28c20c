/** Tests the schema and document helpers behind the generic resource pages. */
import { expect, test } from 'vitest';
import { changedFields, formatValue, resolvePointer } from '../src/model/resource';
import { type JsonSchema, initialValue, resolveSchema, schemaFields, selectVariant, targetParameter } from '../src/model/schema';

const root: JsonSchema = {
  type: 'object',
  required: ['queue', 'tags', 'durable'],
  properties: {
    dc: { oneOf: [{ type: 'null' }, { $ref: '#/$defs/DcId', description: 'Placement' }] },
    durable: { type: 'boolean' },
    queue: { $ref: '#/$defs/QueueId' },
    tags: { type: 'array', items: { type: 'string' } },
    workers: { type: ['integer', 'null'] },
  },
  $defs: { DcId: { type: 'string', description: 'A name' }, QueueId: { type: 'string' } },
};

test('resolves references and optional types', () => {
  expect(resolveSchema(root.properties!['dc']!, root)).toEqual({ type: 'string', description: 'Placement', references: 'DataCenter' });
  expect(resolveSchema(root.properties!['workers']!, root)).toEqual({ type: 'integer' });
});

test('orders and initializes required fields', () => {
  expect(schemaFields(root).map(({ name }) => name)).toEqual(['queue', 'tags', 'durable', 'dc', 'workers']);
  expect(initialValue(root, root)).toEqual({ tags: [], durable: false });
});

test('targets the kind of the first parameter', () => {
  expect(['Queue', 'DataCenter'].map((kind) => targetParameter(root, kind))).toEqual(['queue', undefined]);
});

test('selects a union variant by its tag', () => {
  const oneOf = ['a', 'b'].map((tag) => ({ properties: { name: { enum: [tag] } } }));
  expect(selectVariant({ oneOf }, { name: 'b' })).toBe(oneOf[1]);
});

test('resolves JSON pointers', () => {
  const values = ['/a~1b/0', '/c/d', '/e/f'].map((pointer) => resolvePointer({ 'a/b': [0], c: null }, pointer));
  expect(values.map(formatValue)).toEqual(['0', '', '']);
});

test('lists changed fields', () => {
  expect(changedFields({ spec: { a: [1], b: 1 } }, { spec: { a: [1], c: 2 } })).toEqual([
    { path: 'spec.b', before: 1 },
    { path: 'spec.c', after: 2 },
  ]);
});
