/** Tests role grants. */
import { expect, test } from 'vitest';
import { en } from '../src/i18n/en';
import { formatGrant, isScoped, parseGrants } from '../src/model/grant';

test('parses and formats scoped grants', () => {
  const grants = parseGrants(' operator@dc:chengdu-1, approver@dc:guiyang-1\n');
  expect(grants).toEqual(['operator@dc:chengdu-1', 'approver@dc:guiyang-1']);
  expect(grants.map((grant) => formatGrant(en.roles, grant))).toEqual(['Operator (chengdu-1)', 'Approver (guiyang-1)']);
  expect(formatGrant(en.roles, 'auditor')).toBe('Auditor');
  expect([...grants, 'auditor' as const].filter(isScoped)).toEqual(grants);
  expect(parseGrants('')).toEqual([]);
});
