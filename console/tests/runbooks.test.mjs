/** Checks the runbooks that the console compiles from the manual's pages. */
import { readFileSync } from 'node:fs';
import { expect, test } from 'vitest';
import { parse } from 'yaml';
import { runbookOf } from '../src/model/alert';
import { runbooks } from '../src/runbook-texts';
import { runbookNames } from '../src/runbooks';

const captures = (html, pattern) => [...html.matchAll(pattern)].map((match) => match[1]);

test('every alert links to its own runbook', () => {
  const { groups } = parse(readFileSync(new URL('../../crates/host/telemetry/rules/alerts.yml', import.meta.url), 'utf8'));
  const alerts = groups.flatMap(({ rules }) => rules).filter(({ alert }) => alert);

  expect(alerts.length).toBeGreaterThan(0);
  for (const { alert, annotations } of alerts) expect(runbookOf(annotations, runbookNames)).toEqual({ name: alert });
});

test.each(['en', 'zh'])('every runbook has its own title, numbered steps and working links (%s)', (language) => {
  expect(new Set(runbooks[language].keys())).toEqual(runbookNames);

  for (const [name, html] of runbooks[language]) {
    expect(captures(html, /<h1.*?>(.*?)<\/h1>/g)).toEqual([name]);
    expect(html, name).toMatch(/<ol>|<h2[^>]*>1\. /);

    const anchors = captures(html, / id="(.*?)"/g).map((id) => `#${id}`);
    const targets = [...anchors, ...[...runbookNames].map((other) => `/alerts/${other}`)];
    for (const href of captures(html, / href="(.*?)"/g)) expect(targets, name).toContain(href);
  }
});

test('every runbook has a translation with the same commands', () => {
  const commands = (html) => captures(html.replaceAll('.zh.md', '.md'), /<code.*?>(.*?)<\/code>/gs).sort();
  for (const [name, html] of runbooks.en) expect(commands(runbooks.zh.get(name)), name).toEqual(commands(html));
});
