/**
 * Browser test of the generic pages, against an API server with a kind (`Queue`) and a workflow (`reserve`) that the console
 * has no code for. The users `admin` (administrator and operator) and `wang` (operator) have the given password.
 */
import assert from 'node:assert/strict';
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';

const [url, password, dir] = process.argv.slice(2);
assert(dir, 'usage: node browser/discovery.mjs URL PASSWORD SCREENSHOT_DIR');

const { page, checkPage, runSteps } = await launch(url, dir);
const { button, link, heading, navigate, signIn, signOut } = actions(page);
const dialog = page.getByRole('dialog');
const field = (label) => dialog.getByLabel(label, { exact: true });
const queueStatus = () => page.evaluate(async () => (await fetch('/v1/queues/orders')).status);

await runSteps({
  async 'validates a form with a dry run'() {
    await page.goto('/');
    await signIn('admin', password);
    await navigate('Queues');
    await button('Create queue…').click();
    await field('Name').fill('orders');
    await dialog.getByText('More options').click();
    await button('Add').click();
    await field('Key 1').fill('team');
    await field('Value of team').fill('payments');
    await field('Consumer').selectOption('shop');
    await field('Partitions').fill('65');
    await button('Validate').click();
    await dialog.getByRole('alert').getByText('spec.partitions').waitFor();
    assert.equal(await field('Partitions').getAttribute('aria-invalid'), 'true');
    await checkPage('generic-form');
    await field('Partitions').fill('2');
    await button('Validate').click();
    await dialog.getByText('Dry run succeeded').waitFor();
    assert.equal(await queueStatus(), 404);
  },

  async 'creates, lists and shows the resource'() {
    await button('Save').click();
    await heading('orders').waitFor();
    await navigate('Queues');
    await page.getByRole('searchbox').fill('team=other');
    await page.getByText('No items.').waitFor();
    await page.getByRole('searchbox').fill('team=payments');
    await page.getByRole('columnheader', { name: 'Partitions' }).waitFor();
    await checkPage('generic-list');
    await page
      .getByRole('row', { name: /^orders.* 2$/ })
      .getByRole('link')
      .click();
    await link('shop').waitFor();
    await checkPage('generic-details');
  },

  async 'edits it as YAML'() {
    await link('YAML').click();
    await button('Edit…').click();
    await button('YAML').click();
    const yaml = await field('YAML').inputValue();
    await field('YAML').fill('spec: [');
    assert(!(await field('YAML').evaluate((input) => input.form.checkValidity())));
    await field('YAML').fill(yaml.replace('partitions: 2', 'partitions: 3').replace(/ +labels:\n.*\n/, ''));
    await dialog.getByText('Partitions: 2 → 3').waitFor();
    await checkPage('generic-yaml');
    await button('Save').click();
    await page.locator('pre', { hasText: 'partitions: 3', hasNotText: 'labels' }).waitFor();
  },

  async 'rejects a stale update'() {
    await button('Edit…').click();
    await field('Partitions').fill('4');
    await page.evaluate(async () => {
      const { csrf } = await (await fetch('/v1/session')).json();
      const headers = { 'content-type': 'application/json', 'x-csrf-token': csrf };
      await fetch('/v1/queues/orders', { method: 'PUT', headers, body: JSON.stringify({ spec: { partitions: 5, consumer: 'shop' } }) });
    });
    await page.locator('pre', { hasText: 'partitions: 5' }).waitFor();
    await button('Save').click();
    await dialog.getByText('The resource was modified concurrently').waitFor();
  },

  async 'reports dependents and confirms deletion'() {
    await page.goto('/applications/shop');
    await button('Delete…').click();
    await dialog.getByRole('alert').getByText('queues/orders').waitFor();
    await checkPage('delete');
    await page.goto('/queues/orders');
    await button('Delete…').click();
    assert(await button('Delete orders').isDisabled());
    await field('Type orders to confirm').fill('orders');
    await button('Delete orders').click({ trial: true });
    assert.equal(await queueStatus(), 200);
    await button('Delete orders').click();
    await page.getByText('No items.').waitFor();
    assert.equal(await queueStatus(), 404);
  },

  async 'starts, pauses, resumes and cancels an operation'() {
    await navigate('Operations');
    await button('Start operation…').click();
    await field('Type').selectOption('reserve');
    await field('Key').fill('reserved');
    await button('Validate').click();
    await dialog.getByText('Dry run succeeded').waitFor();
    await checkPage('generic-workflow');
    await button('Start operation').click();
    await heading('Reserve a').waitFor();
    for (const [control, state] of Object.entries({ Pause: 'Paused', Resume: 'Running', 'Cancel operation': 'Cancelled' })) {
      if (state === 'Cancelled') await button(`${control}…`).click();
      await button(control).click();
      await page.locator('.page-header').getByText(state).waitFor();
      if (control === 'Pause') await checkPage('operation-paused');
    }
    await page.getByRole('listitem').getByText('cancelled by admin').first().waitFor();
    await signOut('admin');
  },

  async 'shows an operator only the permitted pages, on a phone'() {
    await page.setViewportSize({ width: 390, height: 844 });
    await signIn('wang', password);
    await button('Menu').click();
    await navigate('Data centers');
    await link('a').waitFor();
    assert(await button('Create data center…').isDisabled());
    await button('Menu').click();
    await link('Units').waitFor();
    assert.equal(await page.getByRole('link', { name: /^(Queues|Users)$/, includeHidden: true }).count(), 0);
  },
});
