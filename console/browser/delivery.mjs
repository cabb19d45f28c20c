/** Browser test of a pipeline's page, the handbook and the scorecards. `platform.mjs` runs it. */
import { actions } from './support/actions.mjs';

const LABELS = {
  '': { stages: 'Stages', standard: 'Amounts have an exact type' },
  'zh-': { stages: '阶段', standard: '金额必须使用精确类型' },
};

export function deliveryScenario(page, checkPage) {
  const { button, heading, link, put } = actions(page);

  /** Runs as an administrator, before there is an approver. */
  const setup = {
    'creates a pipeline': () => put('pipelines/bank', { stages: [{ name: 'production', application: 'bank' }] }),
  };

  async function visit(prefix) {
    await page.goto('/pipelines/bank');
    await heading(LABELS[prefix].stages).waitFor();
    await checkPage(`${prefix}pipeline`);
    await page.goto('/scorecards');
    await link('api-authentication').first().waitFor();
    await checkPage(`${prefix}scorecards`);
    await page.goto('/handbook?search=exact');
    await heading(LABELS[prefix].standard).waitFor();
    await checkPage(`${prefix}handbook`);
  }

  const steps = {
    async 'shows a pipeline, the scorecards and the handbook in both languages'() {
      await visit('');
      await button('中文').click();
      await visit('zh-');
      await button('English').click();
    },
  };

  return { setup, steps };
}
