/**
 * Browser test that adds a data center, a host, a join token and a unit, against an API server. Prints the join command.
 * The users `admin` (administrator) and `li` (approver) have the given password; `wang` also exists.
 */
import assert from 'node:assert/strict';
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';

const [url, password, dir] = process.argv.slice(2);
assert(dir, 'usage: node browser/resources.mjs URL PASSWORD SCREENSHOT_DIR');

const { page, checkPage, runSteps } = await launch(url, dir);
const { button, link, heading, navigate, signIn, signOut } = actions(page);
const dialog = page.getByRole('dialog');
const field = (label) => dialog.getByLabel(label, { exact: true });
const DC = 'chengdu-3';

/** Approves the open request as `li`, who must see `change`, and returns as `admin` to the resource `name` in `list`. */
async function approve(change, list, name) {
  await page.locator('.page-header').getByText('Awaiting approval').waitFor();
  await signOut('admin');
  await signIn('li', password);
  await navigate('Operations');
  await button('Review…').click();
  await dialog.getByRole('row', { name: change }).waitFor();
  await checkPage(`approve-${name}`);
  await button('Approve').click();
  await dialog.waitFor({ state: 'hidden' });
  await signOut('li');
  await signIn('admin', password);
  await navigate(list);
  await link(name).click();
}

await runSteps({
  async 'creates a data center'() {
    await page.goto('/');
    await signIn('admin', password);
    await navigate('Data centers');
    await button('Create data center…').click();
    await field('Name').fill(DC);
    await field('Region').fill('chengdu');
    await field('Network').fill('127.0.11.0/24');
    await button('Save').click();
    await dialog.getByRole('alert').getByText('127.0.11.0/24 overlaps 127.0.11.0/24 of a').waitFor();
    await checkPage('create-datacenter');
    await field('Network').fill('127.0.14.0/24');
    await button('Save').click();
    await heading(DC).waitFor();
  },

  async 'adds a host'() {
    await navigate('Hosts');
    await button('Create host…').click();
    await field('Name').fill(`${DC}a`);
    await field('Data center').selectOption(DC);
    await field('Address').fill('127.0.14.1');
    await button('Save').click();
    await heading(`${DC}a`).waitFor();
    await checkPage('host');
  },

  async 'creates a join token'() {
    await button('Create join token…').click();
    await checkPage('join');
    await button('Create join token').click();
    console.log(await dialog.getByRole('textbox').inputValue());
    await dialog.getByText('Another user must approve').waitFor();
    await page.context().grantPermissions(['clipboard-read', 'clipboard-write']);
    await button('Copy').click();
    await dialog.getByText('Copied').waitFor();
    await checkPage('join-command');
    await button('Close').click();
    await page.getByRole('listitem').filter({ hasText: 'Created by admin' }).getByText('Awaiting approval').waitFor();
    await checkPage('join-tokens');
    await link('Awaiting approval').click();
    await page.getByRole('listitem').getByText(`Let the host ${DC}a join`).waitFor();
    await signOut('admin');
  },

  async 'approves the token'() {
    await signIn('li', password);
    await navigate('Operations');
    await button('Review…').click();
    await button('Approve').click();
    await page.getByRole('row', { name: new RegExp(`Let the host ${DC}a join.*Succeeded`) }).waitFor();
    await navigate('Data centers');
    assert(await button('Create data center…').isDisabled());
    await signOut('li');
  },

  async 'extends an application to the data center'() {
    await signIn('admin', password);
    await navigate('Hosts');
    await link(`${DC}a`).click();
    await page.getByRole('listitem').getByText('Expires').waitFor();
    await navigate('Applications');
    await link('shop').click();
    await button('Edit…').click();
    await field(DC).check();
    await dialog.getByText(`Data centers: a, b, c → a, b, c, ${DC}`).waitFor();
    await button('Save').click();
    await dialog.getByText('the application has no owner').waitFor();
    await checkPage('edit-application');
    await button('Save').click();
    await approve(new RegExp(`spec.data_centers.*${DC}`), 'Applications', 'shop');
    await page
      .getByRole('row', { name: new RegExp(DC) })
      .first()
      .waitFor();
  },

  async 'issues an access token'() {
    await button('Issue access token…').click();
    await dialog.getByLabel('Subject').fill('li');
    await dialog.getByLabel('Scopes').fill('accounts:read payments:write');
    await dialog.getByLabel('Claims').fill('principal_type=customer');
    await button('Issue access token').click();
    const token = await dialog.getByLabel('Access token (shown only once)').inputValue();
    const claims = JSON.parse(Buffer.from(token.split('.')[1], 'base64url'));
    assert.deepEqual([claims.sub, claims.scope, claims.principal_type], ['li', 'accounts:read payments:write', 'customer']);
    await checkPage('app-token');
    await page.keyboard.press('Escape');
  },

  async 'creates a unit with suggested values'() {
    await navigate('Units');
    await button('Create unit…').click();
    assert.equal(await field('Slots 1').inputValue(), '0-16383');
    await field('Home').selectOption('b');
    assert(await field(DC).isChecked());
    await checkPage('create-unit');
    await button('Save').click();
    await approve('spec.home – "b"', 'Units', 'unit-1');
    await heading(/^unit-1$/).waitFor();
    await page.locator('.page-header').getByText('Initializing').waitFor();
    await navigate('Units');
    await page.getByRole('row', { name: /^unit-1 union\/core\/production Initializing shop b / }).waitFor();
  },

  async 'rejects a unit when no slots are free'() {
    await button('Create unit…').click();
    await button('Save').click();
    await dialog.getByRole('alert').getByText('spec.slots').waitFor();
    await button('Cancel').click();
  },

  async 'rejects a stale user update'() {
    await navigate('Users');
    await page.getByRole('row', { name: /wang/ }).getByRole('button', { name: 'Edit' }).click();
    const status = await page.evaluate(async () => {
      const { csrf } = await (await fetch('/v1/session')).json();
      const body = JSON.stringify({ roles: ['member'], disabled: true });
      const headers = { 'content-type': 'application/json', 'x-csrf-token': csrf };
      return (await fetch('/v1/users/wang', { method: 'PUT', headers, body })).status;
    });
    assert.equal(status, 200);
    await button('Save').click();
    await dialog.getByRole('alert').getByText('wang was changed by admin').waitFor();
    await button('Cancel').click();
    await page.getByRole('row', { name: /wang.*Disabled/ }).waitFor();
  },
});
