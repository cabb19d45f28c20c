/** Tests of what forms offer, and of the preview of their changes. */
import { expect, test } from 'vitest';
import { pipelineOf } from '../src/model/application';
import { MASK, describeChanges, fieldRules, isEditable } from '../src/model/forms';
import type { Resource } from '../src/model/resource';

const withSpec = (spec: unknown) => ({ spec }) as Resource;

test('never previews a secret', () => {
  const rules = fieldRules('secrets', undefined);
  const draft = withSpec({ secrets: { 'tls.key': 'plain' } });
  for (const original of [{}, withSpec({}), withSpec({ secrets: {} }), withSpec({ secrets: { 'tls.key': 'encrypted:1' } })]) {
    expect(describeChanges(original, draft, rules).map(({ after }) => after)).toEqual([MASK]);
  }
});

test('offers only the fields that can change', () => {
  expect(isEditable('flowrules', 'from', undefined)).toBe(true);
  expect(isEditable('flowrules', 'from', withSpec({}))).toBe(false);
  expect(isEditable('applications', 'env', withSpec({}))).toBe(true);
  expect(isEditable('applications', 'env', withSpec({ release: {} }))).toBe(false);
  expect(isEditable('applications', 'instances', withSpec({ release: {} }))).toBe(true);
  expect(fieldRules('volumes', withSpec({ size_gib: 20 }))['spec.size_gib']).toEqual({ min: 20 });
});

test('finds the pipeline of a release', () => {
  expect(pipelineOf('bank-12', 'union/core/production')).toEqual({ id: 'bank', scope: 'union/core' });
  expect(pipelineOf('web-2-deploy-7--234567abcdef', 'emei/web/dev')).toEqual({ id: 'web-2-deploy--234567abcdef', scope: 'emei/web/dev' });
});
