/** Browser test of the service map, the application page and the API catalog. `platform.mjs` runs it. */
import { actions } from './support/actions.mjs';

const READ_STATEMENT = {
  summary: 'Read a monthly statement',
  parameters: [{ name: 'month', in: 'path', required: true, schema: { type: 'string' }, description: '<b>Not markup</b>' }],
  responses: { 200: { description: 'The statement' }, 404: { description: 'No statement for this month' } },
};

/** The load does not use this prefix, so the subscription cannot limit it. */
const API = {
  application: 'bank',
  owner: 'core-banking',
  prefixes: ['/statements/'],
  openapi: { openapi: '3.1.0', paths: { '/statements/{month}': { get: READ_STATEMENT }, '/malformed': null } },
};

const LABELS = {
  '': { map: 'Service map', client: 'Anonymous clients', rollout: 'Rollout complete', apis: 'APIs', pending: ['Loading…', 'No data'] },
  'zh-': { map: '服务拓扑', client: '匿名客户端', rollout: '更新完成', apis: 'API 目录', pending: ['加载中…', '暂无数据'] },
};

export function servicesScenario(page, checkPage) {
  const { button, link, heading, navigate, put } = actions(page);
  const row = (name) => page.getByRole('row', { name });

  /** Runs as an administrator, before there is an approver. */
  const setup = {
    async 'publishes, subscribes to and deprecates an API'() {
      for (const version of ['v1', 'v2']) await put(`apis/statements-${version}`, { ...API, version });
      await page.goto('/apis/statements-v1');
      await button('Publish…').click();
      await checkPage('api-publish');
      await button('Publish').click();
      await page.getByText('Published: Internal zone').waitFor();
      await button('Subscribe…').click();
      await page.getByRole('dialog').getByRole('combobox').selectOption('bank');
      await button('Subscribe').click();
      await heading('bank-statements-v1').waitFor();
      await page.goto('/apis/statements-v1');
      await button('Deprecate…').click();
      await page.getByRole('dialog').getByLabel('Sunset').fill('2099-06-30T00:00');
      await button('Deprecate').click();
      await page.getByText('Deprecated; sunset at 2099-06-30').waitFor();
    },

    async 'rolls back a configuration'() {
      await put('configs/bank', { values: { greeting: 'Hello', limit: '10' } });
      await put('configs/bank', { values: { greeting: 'Hello', limit: '20' } });
      await page.goto('/applications/bank?tab=configuration');
      await button('Roll back…').click();
      await page.getByRole('dialog').getByText('limit: 20 → 10').waitFor();
      await checkPage('config-rollback');
      await button('Roll back to version 1').click();
      await row(/^3 .* limit Current$/).waitFor();
    },
  };

  /** `prefix` starts the names of the screenshots and identifies the current language. */
  async function visit(prefix) {
    const { map, client, rollout, apis, pending } = LABELS[prefix];
    await navigate(map);
    await row(new RegExp(`^${client} bank \\d`)).waitFor();
    await checkPage(`${prefix}service-map`);
    await page.getByRole('group', { name: map }).getByRole('link', { name: 'bank', exact: true }).click();
    await page.getByText(rollout).waitFor();
    for (const name of [client, 'bank-statements-v1']) await row(name).waitFor();
    for (const text of pending) await page.getByText(text, { exact: true }).first().waitFor({ state: 'hidden' });
    await checkPage(`${prefix}service`);
    await navigate(apis);
    await row('statements-v2').waitFor();
    await checkPage(`${prefix}apis`);
    await link('statements-v1').click();
    await page.getByText(READ_STATEMENT.summary).click();
    await page.getByText('<b>Not markup</b>').waitFor();
    for (const name of ['bank-statements-v1', 'statements-v2']) await link(name).waitFor();
    await checkPage(`${prefix}api`);
  }

  const steps = {
    async 'shows the service map, a service and the API catalog in both languages'() {
      await visit('');
      await button('中文').click();
      await visit('zh-');
      await button('English').click();
    },
  };

  return { setup, steps };
}
