/**
 * The jobs in which a mistake is costly, by keyboard alone: changes, approvals, the audit trail, waivers and accounts.
 * The users and the application are those of `tenant-jobs.mjs`. Usage: node keyboard-jobs.mjs URL PASSWORD DIR
 */
import assert from 'node:assert/strict';
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';
import { keyboard } from './support/keyboard.mjs';

const [url, password, dir] = process.argv.slice(2);
const { page, checkPage, runSteps } = await launch(url, dir);
const { button, link, heading, put } = actions(page);
const { tabTo, press, type, choose } = keyboard(page);

const DEV = 'emei/web/dev';

const dialog = page.getByRole('dialog');
const field = (label) => dialog.getByLabel(label, { exact: true });
const row = (name) => page.getByRole('row', { name });
const buttonIn = (parent, name) => parent.getByRole('button', { name, exact: true });
const hasState = (state) => page.locator('.page-header').getByText(state, { exact: true }).waitFor();
const read = (path) => page.evaluate(async (path) => (await fetch(`/v1/${path}`)).json(), path);

async function signIn(user) {
  await page.context().clearCookies();
  await page.goto('/');
  await type(page.getByLabel('Username'), user);
  await type(page.getByLabel('Password'), password);
  await page.keyboard.press('Enter');
  await page.getByRole('navigation').first().waitFor();
}

/** Opens a page or a resource through the search box. */
async function find(words, option = words) {
  await page.keyboard.press('/');
  await page.keyboard.insertText(words);
  await page.getByRole('option', { name: new RegExp(`^${option}`), selected: true }).waitFor();
  await page.keyboard.press('Enter');
}

const openApplication = () => find('loans', `loans ${DEV} App`);

async function submit(label) {
  await press(buttonIn(dialog, label));
  await dialog.waitFor({ state: 'detached' });
}

/** Checks the page as it is, and in Chinese. An open dialog covers the language's button, so the button gets an event. */
async function checkInBothLanguages(name) {
  await checkPage(name);
  await page.getByText('中文', { exact: true }).dispatchEvent('click');
  await checkPage(`zh-${name}`);
  await page.getByText('English', { exact: true }).dispatchEvent('click');
}

async function requestScaling(instances) {
  await press(button('Scale…'));
  await type(field('Instances'), instances);
  await page.keyboard.press('Enter');
  await dialog.getByText('the application has no owner').waitFor();
  await page.keyboard.press('Enter');
}

await runSteps({
  async 'keeps the lines of a rule'() {
    await signIn('admin');
    const original = (await read('standards/app-owner')).spec;
    await put('standards/example', { ...original, level: 'may', enforcement: 'audit', version: 1 });

    await page.goto('/standards');
    await row(/^example May/).waitFor();
    await checkInBothLanguages('standards');
    await press(link('example'));
    await press(button('Edit…'));
    await type(field('Version'), '２');
    await tabTo(field('Rule'));
    await page.keyboard.press('Control+End');
    await page.keyboard.type('# reviewed\n');
    await press(button('Save'));
    await dialog.getByText('existing violations of example').waitFor();
    await page.keyboard.press('Enter');
    await dialog.waitFor({ state: 'detached' });
    const { spec } = await read('standards/example');
    assert.deepEqual([spec.version, spec.rule], [2, `${original.rule}# reviewed\n`]);
  },

  async 'explains a mistake in YAML'() {
    await press(button('Edit…'));
    await press(buttonIn(dialog, 'YAML'));
    await type(field('YAML'), 'spec:\n\tversion: 3');
    await dialog.getByText('Line 2, column 1: Indent with spaces').waitFor();
    await checkInBothLanguages('yaml-error');
    await page.keyboard.press('Escape');
  },

  async 'warns of a misspelled subject before a waiver is requested'() {
    await signIn('chen');
    await find('Waivers');
    await press(button('Create waiver…'));
    await type(field('Name'), 'late');
    await choose(field('Standard'), 'example');
    await type(field('Subjects 1'), 'loanss');
    await type(field('Reason'), '等待改造');
    await type(field('Expires'), '2020年1月3日');
    await page.keyboard.press('Tab');
    await dialog.getByRole('alert').getByText(/^Allowed: from .* up to/).waitFor();

    const day = new Date(Date.now() + 30 * 86_400_000);
    await type(field('Expires'), `${day.getFullYear()}年${day.getMonth() + 1}月${day.getDate()}日 下午３点`);
    await dialog.getByText(/ 15:00:00 UTC\+8\./).waitFor();
    await page.keyboard.press('Enter');
    await dialog.getByText('nothing in the project is named loanss').waitFor();
    await checkInBothLanguages('waiver');
    await type(field('Subjects 1'), 'loans');
    await submit('Save');
    await hasState('Awaiting approval');
    assert.match(await page.getByRole('main').innerText(), /T07:00:00Z/);
  },

  async 'keeps a typed time while the page refreshes'() {
    await page.clock.install();
    await page.goto('/explore');
    await type(page.getByLabel('From'), '2026/1/3 9:');
    await page.clock.fastForward(30_000);
    assert.equal(await page.getByLabel('From').inputValue(), '2026/1/3 9:');
    await page.keyboard.insertText('30');
    await page.keyboard.press('Enter');
    await page.waitForURL(({ searchParams }) => searchParams.get('from') === '2026-01-03T01:30:00.000Z');
    await page.clock.setSystemTime(Date.now());
    await checkInBothLanguages('explore-range');
  },

  async 'rolls a release back, and out again'() {
    await signIn('chen');
    await openApplication();
    await press(button('Roll back…'));
    await submit('Roll back');
    await hasState('Succeeded');
    await press(link('loans'));
    await row(/^loans-2 .*Rolled back/).waitFor();
    await checkInBothLanguages('roll-out-again');
    await press(buttonIn(row(/^loans-2 .*Rolled back/), 'Roll out again…'));
    await heading('Roll out again: loans-2 → dev').waitFor();
    await submit('Roll out again');
    await hasState('Succeeded');
  },

  async 'shows a pending change on its object, and refuses a second one'() {
    await signIn('admin');
    await put('zones/dev-test', { ...(await read('zones/dev-test')).spec, approval: true });
    await signIn('chen');
    await openApplication();
    await requestScaling('２');
    await hasState('Awaiting approval');

    await page.goBack();
    await page.getByText('spec.instances: 1 → 2').waitFor();
    await checkInBothLanguages('pending-change');
    await press(button('Scale…'));
    await type(field('Instances'), '3');
    await page.keyboard.press('Enter');
    await dialog.getByText('Another request is awaiting approval').waitFor();
    await page.keyboard.press('Escape');
  },

  async 'rejects with a reason, and approves the next request'() {
    await signIn('li');
    await page.getByText('spec.instances: 1 → 2').waitFor();
    await press(buttonIn(page.getByRole('listitem').filter({ hasText: 'spec.instances' }), 'Review…'));
    await press(button('Reject…'));
    await page.keyboard.insertText('先扩到三个');
    await checkInBothLanguages('reject');
    await submit('Reject');

    await signIn('chen');
    await openApplication();
    await requestScaling('3');
    await hasState('Awaiting approval');
    await signIn('li');
    await press(buttonIn(page.getByRole('listitem').filter({ hasText: 'spec.instances: 1 → 3' }), 'Review…'));
    await submit('Approve');
  },

  async 'answers who changed the application, and who approved'() {
    await signIn('chen');
    await openApplication();
    await press(link('History'));
    await row(/li.*Rejected.*先扩到三个/).waitFor();
    await row(/chen.*Requested.*roll loans-2/).first().waitFor();
    await press(row(/li.*Approved.*Requested by chen/).locator('summary').first());
    await page.getByRole('row', { name: 'spec.instances 1 3', exact: true }).waitFor();
    assert.doesNotMatch(await page.getByRole('main').innerText(), /--[a-z2-7]{12}/);
    await checkInBothLanguages('history');

    await find('Audit log');
    await choose(page.getByLabel('Action'), 'Approve a request');
    await choose(page.getByLabel('Object'), 'Applications');
    await type(page.getByLabel('Name'), 'loans');
    await page.keyboard.press('Enter');
    await row(/Rejected/).waitFor({ state: 'detached' });
    await row(/li.*Approved/).waitFor();
    assert.equal(await page.getByRole('row').count(), 2);
    await checkInBothLanguages('audit-filter');
  },

  async 'shows a project with its environments, and prices with their units'() {
    await signIn('chen');
    await page.goto('/projects');
    await press(link('web'));
    await link(DEV).waitFor();
    await row(/^Total/).waitFor();
    await checkInBothLanguages('project');
    await page.goto('/pricelists/first');
    await row('CPU 0.12 EUR vCPU-hour').waitFor();
    await checkInBothLanguages('price-list');
  },

  async 'confirms before it resets or deletes an account, and says why not its own'() {
    await signIn('admin');
    await find('Users');
    await press(buttonIn(row(/^admin/), 'Reset credentials…'));
    await row(/^admin/).getByText('Change your own password').waitFor();
    assert.equal(await dialog.count(), 0);
    await checkInBothLanguages('own-account');

    await press(buttonIn(row(/^chen/), 'Reset credentials…'));
    await heading('Reset credentials: chen').waitFor();
    await page.keyboard.press('Escape');
    await press(buttonIn(row(/^chen/), 'Delete user…'));
    await checkInBothLanguages('delete-user');
    await press(buttonIn(dialog, 'Delete user'));
    await dialog.getByRole('alert').getByText(/administrator/).waitFor();
    await page.keyboard.press('Escape');
  },

  async 'says that an operation does not exist'() {
    await page.goto('/operations/no-such-operation');
    await page.getByText('No operation has this name').waitFor();
  },
});
