/** Checks that the Chinese translations of the server's messages keep their specifics. release/catalog.test.mjs finds the missing ones. */
import { expect, test } from 'vitest';
import { isEnglish } from '../browser/support/english.mjs';
import { catalog, term, translateText } from '../src/i18n/zh/server';
import { render } from '../src/model/translator';

const TIMEOUT_MS = 60_000;

const translations = Object.entries(catalog).filter(([, translation]) => translation !== null);
const matches = (text, pattern) => [...new Set(text.replace(/\s+/g, ' ').match(pattern))].sort();

test('translations keep every parameter, command, option and number', () => {
  const losesSpecifics = ([message, translation]) =>
    String(matches(message, /\{\d+/g)) !== String(matches(translation, /\{\d+/g)) ||
    matches(message, /`[^`]*`|--[a-z][\w-]+|\bspec\.\w+|\d+/g).some((specific) => !translation.includes(specific));

  expect(translations.filter(losesSpecifics)).toEqual([]);
  expect(translations.filter(([, translation]) => isEnglish(translation))).toEqual([]);
});

test('no message is mistaken for another', { timeout: TIMEOUT_MS }, () => {
  const parameters = [...'abcdefghij'].map((letter) => `${letter}-1`);
  const results = translations.map(([message, translation]) => ({
    message,
    expected: render(translation, parameters, term),
    actual: translateText(render(message, parameters, term)),
  }));

  expect(results.filter(({ expected, actual }) => expected !== actual)).toEqual([]);
});

test.each([
  ['requested by wang: move unit-1 from a to b', 'wang 申请：将 unit-1 从 a 迁移至 b'],
  ['spec.port: 0 is not between 1 and 9; spec.zone: cannot change', 'spec.port：0 不在 1 至 9 之间；spec.zone：不可修改'],
  ['Tenant running does not exist; did you mean `runner`?', '租户 running 不存在；您是否想输入 `runner`？'],
  ['cannot apply the migration: column "a" of relation "b" contains null values', '无法执行迁移：column "a" of relation "b" contains null values'],
  ['Application web: the application has no owner [app-owner]', '应用 web：应用没有负责人 [app-owner]'],
  [
    "may be missing in c: every commit since 2026-03-20T02:00:00Z; the lag at the primary's last report was 9 bytes, 20 ms, 3 counted transactions; commits of epoch 3 may be missing: needs a, or 1 more of b, c",
    'c 可能缺少：2026-03-20T02:00:00Z 之后的所有提交；主库最后上报时的延迟为 9 字节、20 毫秒，已统计 3 个事务；可能缺少纪元 3 的提交：需要 a，或 b, c 中的另外 1 个',
  ],
  ['revision 2 fails in a: instance web-0 on a is not ready within start_timeout_s: it has not started', '修订版本 2 在 a 运行失败：a 上的实例 web-0 未在 start_timeout_s 内就绪：尚未启动'],
  ['"all units; try again" is not a valid name', '"all units; try again" 不是有效的名称'],
  ['run sh -c delete x; try again with the bindings of web', '使用 web 的服务绑定运行 sh -c delete x; try again'],
  ['run x\ndelete y\nz with the bindings of web', '使用 web 的服务绑定运行 x\ndelete y\nz'],
  ['write to unit-1 with psql for one hour: delete x; try again', '在一小时内通过 psql 写入 unit-1：delete x; try again'],
])('translates the message but not its data: %s', (text, expected) => expect(translateText(text)).toBe(expected));

test.each([
  'the default scope is a',
  'cannot drop table a because other objects depend on it',
  'out of file descriptors',
  'constructor',
  `run ${'x'.repeat(2_000)}; delete y; z with the bindings of web`,
  'a of b in c, '.repeat(150),
  ': '.repeat(999),
])('keeps unknown or hostile text (%#)', (text) => expect(translateText(text)).toBe(text));

test('the browser check tells sentences from names', () => {
  const texts = ['单元 is not serving', 'Permission denied', 'emei/web/dev unit-1 chengdu-1', '请运行 `git fetch origin`', '5 MiB'];
  expect(texts.filter(isEnglish)).toEqual(texts.slice(0, 2));
});
