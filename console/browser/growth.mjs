/**
 * How a platform grows, in a real browser against a real control server: a data center, a machine for it, an application there,
 * and a unit. There is somebody else to approve things.
 *
 *     node browser/growth.mjs URL PASSWORD FOLDER
 *
 * `admin`, an administrator, and `li`, an approver, sign in with that password; there is a `wang`, too. Pictures of the pages go
 * into the folder. Prints the command by which the machine joins.
 */
import assert from 'node:assert/strict';
import { open } from './browser.mjs';
import { desk } from './desk.mjs';

const [url, password, folder] = process.argv.slice(2);
assert(folder, 'usage: node browser/growth.mjs URL PASSWORD FOLDER');

const { page, look, through } = await open(url, folder);
const { button, heading, go, signIn, signOut } = desk(page);
const dialog = page.getByRole('dialog');
const link = (name) => page.getByRole('link', { name, exact: true });
const DC = 'chengdu-3';

const walk = {
  async 'an administrator adds a data center'() {
    await page.goto('/');
    await signIn('admin', password);
    await go('Data centers');
    await button('Add a data center…').click();
    await page.getByLabel('Name', { exact: true }).fill(DC);
    await page.getByLabel('Region').fill('chengdu');
    const network = page.getByLabel('Its own network');
    await network.fill('127.0.11.0/24');
    await look('add-datacenter');
    await button('Add the data center').click();
    await dialog.getByRole('alert').getByText('127.0.11.0/24 overlaps 127.0.11.0/24 of a').waitFor();
    await network.fill('127.0.14.0/24');
    await button('Add the data center').click();
  },

  async 'and gets the command by which its machine joins, once'() {
    await heading(`Let a machine join as ${DC}`).waitFor();
    await look('join');
    await button('Make the command').click();
    console.log(await dialog.getByRole('textbox').inputValue());
    await dialog.getByText('Somebody else has to approve it').waitFor();
    await button('Copy').click();
    await dialog.getByText('Copied').waitFor();
    await look('join-command');
    await button('Close').click();
    await link(DC).click();
    await page.getByRole('listitem').filter({ hasText: 'made by admin' }).getByText('waits for approval').waitFor();
    await look('joining');
    await page.getByRole('main').getByRole('link', { name: 'Operations' }).click();
    await page.getByText(`Let a machine become the agent of ${DC}`).waitFor();
    await signOut('admin');
  },

  async 'which somebody else approves'() {
    await signIn('li', password);
    await go('Operations');
    await button('Look and approve…').click();
    await button('Approve').click();
    await page.getByRole('row', { name: new RegExp(`agent of ${DC}.*done`) }).waitFor();
    await go('Data centers');
    assert(await button('Add a data center…').isDisabled());
    await signOut('li');
  },

  async 'runs the bank there'() {
    await signIn('admin', password);
    await go('Data centers');
    await link(DC).click();
    await page.getByText('A machine can join by it until').waitFor();
    await go('Applications');
    await link('bank').click();
    await button('Run more or fewer…').click();
    await dialog.getByLabel(DC).check();
    await dialog.getByText(`It is started in ${DC}`).waitFor();
    await look('run-there');
    await button('Run 1 in each data center').click();
    await page.getByRole('row', { name: new RegExp(DC) }).first().waitFor();
  },

  async 'issues an access token'() {
    await button('Issue access token…').click();
    await dialog.getByLabel('Subject').fill('li');
    await dialog.getByLabel('Scopes').fill('accounts:read payments:write');
    await dialog.getByLabel('Claims').fill('principal_type=customer');
    await dialog.getByRole('button', { name: 'Issue', exact: true }).click();
    const token = await dialog.getByLabel('Access token (shown only once)').inputValue();
    const claims = JSON.parse(Buffer.from(token.split('.')[1], 'base64url'));
    assert.deepEqual([claims.sub, claims.scope, claims.principal_type], ['li', 'accounts:read payments:write', 'customer']);
    await look('app-token');
    await page.keyboard.press('Escape');
  },

  async 'and adds a unit that has a copy there'() {
    await go('Units');
    await button('Add a unit…').click();
    assert.equal(await page.getByLabel('Slots of the customers').inputValue(), '0-16383');
    await dialog.getByRole('combobox', { name: 'Home' }).selectOption('b');
    assert(await dialog.getByRole('checkbox', { name: DC }).isChecked());
    await dialog.getByText('b makes an empty database.').waitFor();
    await look('add-unit');
    await button('Add the unit').click();
    await heading(/^unit-1$/).waitFor();
    await page.locator('.head').getByText('is being made').waitFor();
    await go('Units');
    await button('Add a unit…').click();
    await dialog.getByText('Every slot of bank has a unit.').waitFor();
    assert(await button('Add the unit').isDisabled());
    await button('Cancel').click();
  },

  async 'changes nobody whom somebody else has just changed'() {
    await go('Users');
    await page.getByRole('row', { name: /wang/ }).getByRole('button', { name: 'Change' }).click();
    const status = await page.evaluate(async () => {
      const { csrf } = await (await fetch('/v1/session')).json();
      const body = JSON.stringify({ roles: ['member'], disabled: true });
      const headers = { 'content-type': 'application/json', 'x-csrf-token': csrf };
      return (await fetch('/v1/users/wang', { method: 'PUT', headers, body })).status;
    });
    assert.equal(status, 200);
    await button('Save').click();
    await dialog.getByRole('alert').getByText('wang was changed by admin meanwhile').waitFor();
    await button('Cancel').click();
    await page.getByRole('row', { name: /wang.*may not sign in/ }).waitFor();
  },
};

await through(walk);
