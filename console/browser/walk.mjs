/**
 * The first hours of a platform's people with the console, in a real browser against a real platform:
 *
 *     node browser/walk.mjs URL ADMINISTRATOR ONE-TIME-PASSWORD FOLDER GATEWAY
 *
 * Pictures of every page go into the folder; a customer pays at the gateway. For what only the platform's host can do it
 * prints `please freeze`, `please thaw`, `please kill an instance` or `please end the load`, and waits for a line that says it
 * is done. It ends with 0 if everything was as it should be.
 */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { open } from './browser.mjs';
import { crowd } from './crowd.mjs';
import { desk } from './desk.mjs';
import { firstView } from './first-view.mjs';
import { keyboard } from './keyboard.mjs';
import { pay } from './payment.mjs';

const [url, administrator, secret, folder, gateway] = process.argv.slice(2);
assert(gateway, 'usage: node browser/walk.mjs URL ADMINISTRATOR ONE-TIME-PASSWORD FOLDER GATEWAY');

const { page, look, through } = await open(url, folder);
const host = createInterface({ input: process.stdin });

const { button, heading, go, own, signIn, setPassword, signOut, addUser } = desk(page);
const { press } = keyboard(page);
/** More windows than a browser keeps connections to a server. */
const WINDOWS = 7;
/** One-time passwords of those who are let in. */
const people = {};

async function please(what) {
  console.log(`please ${what}`);
  await once(host, 'line');
}

const walk = {
  async 'an administrator comes with a one-time password'() {
    await page.goto('/');
    await heading('Sign in').waitFor();
    await look('sign-in');
    const { files } = await firstView(page.context(), 'Sign in');
    assert(!files.some((name) => name.includes('/Pages')), 'charts are loaded before there is one');
    await signIn(administrator, 'a guess');
    await page.getByRole('alert').getByText('Name and password do not fit').waitFor();
    await signIn(administrator, secret);
    await heading('Set a password').waitFor();
    await look('password');
    await setPassword(administrator);
  },

  async 'may move units and run drills outside production'() {
    await go('Units');
    await page.getByRole('row', { name: /unit-1/ }).getByRole('link').click();
    await heading('unit-1').waitFor();
    await button('Move…').click({ trial: true });
    await go('Data centers');
    await page.getByRole('link', { name: 'guiyang-1' }).click();
    await heading('guiyang-1').waitFor();
    await button('Drill…').click({ trial: true });
  },

  async 'and lets an operator, an approver and an auditor in'() {
    await go('Users');
    people.operator = await addUser('zhang', 'Operator');
    people.approver = await addUser('li', 'Approver');
    people.auditor = await addUser('wang', 'Auditor');
    await page.getByRole('row', { name: /zhang/ }).getByText('has a one-time password').waitFor();
    await look('users');
    await signOut(administrator);
  },

  async 'the operator sees how the bank is'() {
    await signIn('zhang', people.operator);
    await setPassword('zhang');
    await heading('All 3 units serve; nothing could be lost').waitFor();
    await page.getByRole('group', { name: /Units and their replicas/ }).getByText(/\d\/s/).first().waitFor();
    await look('overview');
    await firstView(page.context(), 'All 3 units serve');
    // What flows moves, unless somebody does not want that.
    const moving = () => page.evaluate(() => document.getAnimations().length);
    assert.equal(await moving(), 0);
    await page.emulateMedia({ reducedMotion: 'no-preference' });
    assert((await moving()) > 0);
    await page.emulateMedia({ reducedMotion: 'reduce' });
    await go('Units');
    await page.getByRole('row', { name: /unit-3/ }).waitFor();
    await look('units');
  },

  async 'asks for a move of a unit'() {
    await page.getByRole('row', { name: /unit-1/ }).getByRole('link').click();
    await heading('unit-1').waitFor();
    await button('Move…').click();
    await page.getByRole('radio', { name: /chengdu-2/ }).check();
    await look('move');
    await button('Move unit-1 to chengdu-2').click();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    await page.getByRole('listitem').getByText('waits for approval').waitFor();
    await signOut('zhang');
  },

  async 'which somebody else approves'() {
    await signIn('li', people.approver);
    await setPassword('li');
    await go('Operations');
    await button('Look and approve…').click();
    await page.getByRole('dialog').getByText('unit-1 moves from chengdu-1 to chengdu-2').waitFor();
    await look('approve-move');
    await button('Approve').click();
    await page.getByRole('row', { name: /Move unit-1 to chengdu-2.*done/ }).waitFor();
    await signOut('li');
  },

  async 'and follows it to its evidence'() {
    await signIn('zhang', own('zhang'));
    await go('Units');
    await page.getByRole('row', { name: /unit-1/ }).getByRole('link').click();
    await page.getByRole('listitem').getByText('Serves', { exact: true }).waitFor();
    await look('unit');
    await page.getByRole('link', { name: 'Move unit-1 to chengdu-2' }).first().click();
    await heading('Evidence').waitFor();
    for (const layer of ['Control', 'Data', 'Access', 'Application']) {
      await page.getByRole('term').filter({ hasText: new RegExp(`^${layer}$`) }).waitFor();
    }
    await look('operation');
    await go('Operations');
    await page.getByRole('row', { name: /Move unit-1 to chengdu-2.*done/ }).waitFor();
    await look('operations');
  },

  async 'looks into a database and an application'() {
    await go('Databases');
    await page.getByText('9 databases. All are well.').waitFor();
    await look('databases');
    await page.getByRole('row', { name: /unit-2 chengdu-2/ }).getByRole('link').click();
    await heading('unit-2 in chengdu-2').waitFor();
    for (const listed of ['Slow statements', 'Locks', 'Bloat']) {
      await page.getByRole('columnheader', { name: listed, exact: true }).waitFor();
    }
    await look('database');
    await go('Applications');
    await page.getByText('3 instances. All are well.').waitFor();
    await look('applications');
    await page.getByRole('link', { name: 'bank', exact: true }).click();
    await page.getByText('3 of 3 ready').waitFor();
    // How applications run is for others to say.
    assert(await button('Run more or fewer…').isDisabled());
    await page.getByText('99.9 % do not fail').first().waitFor();
    await look('application');
  },

  async 'sees an instance end and begin anew'() {
    await page.getByRole('row', { name: /bank-0 chengdu-2/ }).getByRole('link').click();
    await heading('bank-0 in chengdu-2').waitFor();
    await please('kill an instance');
    const lines = (title) => page.locator('section').filter({ has: heading(title) }).getByRole('listitem');
    await lines('What its agent did with it').filter({ hasText: 'a process has ended' }).first().waitFor();
    await lines('Logs').first().waitFor();
    await page.locator('.head').getByText('ready', { exact: true }).waitFor();
    await look('instance');
  },

  async 'leads customers away from a data center and back, all by keyboard'() {
    await press(page.getByRole('navigation').getByRole('link', { name: 'Data centers', exact: true }));
    await page.getByText('3 data centers. All are well.').waitFor();
    await look('datacenters');
    await press(page.getByRole('link', { name: 'chengdu-1' }));
    for (const order of ['Lead customers elsewhere', 'Lead customers here again']) {
      await press(button(`${order}…`));
      await look(order.includes('again') ? 'undrain' : 'drain');
      await press(button(order));
      await page.getByText('Every gateway knows.').waitFor();
      await press(button('Close'));
    }
    await look('datacenter');
  },

  async 'sees that no money was made or lost'() {
    await go('Bank');
    await heading('All books balance').waitFor();
    // Not only what was kept of a closed day.
    await page.getByText('As it was at').waitFor();
    await page.getByRole('row', { name: /Current deposits/ }).waitFor();
    for (const missing of ['…', 'not collected']) {
      await page.getByText(missing, { exact: true }).first().waitFor({ state: 'hidden' });
    }
    await look('bank');
  },

  async 'explores figures and logs, and sends a link to them'() {
    await go('Explore');
    const query = page.getByRole('combobox', { name: /^Query/ });
    const offered = page.getByRole('listbox', { name: 'What could be written here' });
    await query.pressSequentially('dujiang_gateway_client_connections{d');
    for (const word of ['dc', 'chengdu-1']) {
      await offered.getByRole('option', { name: word, exact: true }).waitFor();
      await query.press('Enter');
    }
    await query.pressSequentially('"}');
    await button('Draw').click();
    await page.getByRole('slider').waitFor();
    await page.getByLabel('Data center').selectOption('chengdu-1');
    await page.getByRole('region', { name: 'Logs' }).getByRole('listitem').first().waitFor();
    await look('explore');
    const address = page.url();
    await page.goto(address);
    assert.equal(await query.inputValue(), 'dujiang_gateway_client_connections{dc="chengdu-1"}');
    await page.getByRole('slider').waitFor();
  },

  async 'looks at it in more windows than a browser has connections'() {
    const others = [];
    while (others.length + 1 < WINDOWS) {
      const other = await page.context().newPage();
      others.push(other);
      await other.goto('/explore');
      await other.getByRole('region', { name: 'Logs' }).getByRole('listitem').first().waitFor();
    }
    // What is asked for comes in the last one, and so does what happens.
    const last = desk(others.at(-1));
    await last.go('Units');
    await others.at(-1).getByRole('row', { name: /unit-3/ }).waitFor();
    for (const other of others) await other.close();
  },

  async 'reads what is watched, and what to do'() {
    // How many there are stands beside the name.
    await page.getByRole('navigation').getByRole('link', { name: /^Alerts/ }).click();
    await heading('What is watched').waitFor();
    await button('Silence… DiskFull').click();
    await page.getByLabel('Why').fill('the new disk comes today');
    await look('silence');
    await button('Silence').click();
    const silence = page.locator('section').filter({ has: heading('Silenced') }).getByRole('listitem');
    await silence.getByText(/^Silenced by zhang until .*: the new disk comes today$/).waitFor();
    await look('alerts');
    await silence.getByRole('button', { name: 'End' }).click();
    await silence.waitFor({ state: 'detached' });
    await page.getByRole('link', { name: 'What to do' }).first().click();
    await page.getByRole('article').getByRole('heading').waitFor();
    await look('runbook');
  },

  async 'looks at a bank of a thousand units'() {
    await crowd(page.context());
  },

  async 'reads it in Chinese'() {
    await go('Overview');
    await button('中文').click();
    await heading(/全部 3 个单元正常服务/).waitFor();
    await look('chinese');
    assert.equal(await page.locator('html').getAttribute('lang'), 'zh');
    await button('English').click();
  },

  async 'loses a data center on purpose, and follows that to its evidence'() {
    // The drill has a load of its own, and compares all books with it.
    await please('end the load');
    await go('Data centers');
    await page.getByRole('link', { name: 'guiyang-1' }).click();
    await heading('guiyang-1').waitFor();
    await button('Drill…').click();
    await page.getByLabel('Seconds it stays off').fill('3');
    await page.getByLabel(/^Payments and other requests/).fill('20');
    await page.getByRole('dialog').getByText('unit-3 gets another home').waitFor();
    await look('drill');
    await button('Begin the drill').click();
    await heading('Drill: guiyang-1 is lost').waitFor();
    const reached = (step) => page.getByRole('listitem').getByText(step, { exact: true }).first().waitFor();
    for (const step of ['Loads', 'Breaks it', 'Everybody is served']) await reached(step);
    await look('drill-at-work');
    await page.getByRole('link', { name: 'Failover of unit-3 from guiyang-1' }).waitFor();
    await page.getByText('Whole again').or(heading('Evidence')).first().waitFor();
    await heading('Evidence').waitFor();
    await page.getByText(/nothing lost, doubled or invented/).first().waitFor();
    await look('drill-evidence');
    await go('Operations');
    await page.getByRole('row', { name: /Drill: guiyang-1 is lost.*done/ }).waitFor();
  },

  async 'sees whether that would work again, and lets it'() {
    await go('Units');
    await page.getByRole('row', { name: /unit-3/ }).getByRole('link').click();
    await heading(/^unit-3$/).waitFor();
    await button('Try a takeover…').click();
    await look('examine');
    await button('Try it').click();
    await page.getByRole('dialog').getByText(/^The copy took a write/).waitFor();
    await page.getByRole('dialog').getByText('Every identity holds').waitFor();
    await look('examined');
    await button('Close').click();
    await button('In trouble…').click();
    await page.getByRole('radio', { name: /payments may be missing/ }).check();
    await look('rescue');
    await page.getByRole('radio', { name: 'Let it fail over again at once' }).check();
    await button('Let it fail over again').click();
    await page.getByRole('dialog').getByText('unit-3 may fail over again.').waitFor();
    await button('Close').click();
  },

  async 'follows a payment from a line of the log to where its time went'() {
    // Only now: what is in no journal of a load would be found in the books.
    const trace = await pay(gateway);
    await go('Explore');
    await page.getByLabel('Data center').selectOption('everywhere');
    await page.getByRole('searchbox').fill(`commit process=bank trace=${trace}`);
    await button('Find').click();
    const lines = page.getByRole('region', { name: 'Logs' }).getByRole('listitem');
    await lines.first().click();
    await page.getByRole('link', { name: 'Everything of this request' }).click();
    await page.waitForURL((address) => address.searchParams.get('logs') === `trace=${trace}`);
    const way = page.getByRole('table', { name: /^The way of this request/ });
    await way.getByRole('row', { name: /^commit bank/ }).first().waitFor();
    await look('trace');
  },

  async 'is told when the control plane is gone, and when it is back'() {
    await please('freeze');
    await page.getByText('The control plane has not answered since').waitFor();
    await look('lost');
    await please('thaw');
    await page.getByText('The control plane answers again.').waitFor();
    await page.getByText('The control plane has not answered since').waitFor({ state: 'detached' });
    await signOut('zhang');
  },

  async 'the auditor reads everything and changes nothing'() {
    await signIn('wang', people.auditor);
    await setPassword('wang');
    await go('Audit');
    await page.getByRole('row', { name: /zhang.*operations\.create/ }).first().waitFor();
    await look('audit');
    await page.goto('/alerts');
    await heading('What is watched').waitFor();
    assert(await button('Silence… DiskFull').isDisabled());
    await page.goto('/units/unit-1');
    await page.getByText('Your roles do not permit this').first().waitFor();
    for (const order of ['Move…', 'Try a takeover…', 'In trouble…']) assert(await button(order).isDisabled());
    // Whoever gets around the button meets the platform.
    const answer = await page.evaluate(async () => {
      const { csrf } = await (await fetch('/v1/session')).json();
      const body = JSON.stringify({ work: { name: 'move', unit: 'unit-1', to: 'chengdu-1' }, asked_by: 'wang' });
      const headers = { 'content-type': 'application/json', 'x-csrf-token': csrf };
      const response = await fetch('/v1/operations', { method: 'POST', headers, body });
      return [response.status, (await response.json()).code];
    });
    assert.deepEqual(answer, [403, 'identity.forbidden']);
  },
};

await through(walk).finally(() => host.close());
