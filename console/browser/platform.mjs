/** Browser test of all pages against a complete platform under load.
 * It requests faults by printing a command, such as `kill-instance`, and waits for an acknowledgement on stdin. */
import assert from 'node:assert/strict';
import { once } from 'node:events';
import { createInterface } from 'node:readline';
import { launch } from './support/browser.mjs';
import { checkLargeCluster } from './support/large-cluster.mjs';
import { actions } from './support/actions.mjs';
import { cloudScenario } from './cloud.mjs';
import { coldLoad } from './page-load.mjs';
import { deliveryScenario } from './delivery.mjs';
import { servicesScenario } from './services.mjs';
import { keyboard } from './support/keyboard.mjs';
import { sendTracedRequest } from './support/traced-request.mjs';

const [url, administrator, secret, dir, gateway] = process.argv.slice(2);
assert(gateway, 'usage: node browser/platform.mjs URL ADMINISTRATOR ONE-TIME-PASSWORD SCREENSHOT_DIR GATEWAY');

const { page, checkPage, runSteps } = await launch(url, dir);
const host = createInterface({ input: process.stdin });

const { button, link, heading, navigate, passwordOf, signIn, setPassword, signOut, createUser } = actions(page);
const cloud = cloudScenario(page, checkPage);
const delivery = deliveryScenario(page, checkPage);
const services = servicesScenario(page, checkPage);
const { press } = keyboard(page);
/** Exceeds the browser's connection limit per origin. */
const TABS = 7;
/** One-time passwords by role. */
const passwords = {};

async function hostCommand(command) {
  console.log(command);
  await once(host, 'line');
}

/** These saturate the CPUs for a minute, so they belong to `make verify`. */
const stressSteps = {
  async 'works in many tabs'() {
    const others = [];
    while (others.length + 1 < TABS) {
      const other = await page.context().newPage();
      others.push(other);
      await other.goto('/explore');
      await other.getByRole('region', { name: 'Logs' }).getByRole('listitem').first().waitFor();
    }
    // Both requests and events reach the last tab.
    const last = actions(others.at(-1));
    await last.navigate('Units');
    await others
      .at(-1)
      .getByRole('row', { name: /unit-3/ })
      .waitFor();
    for (const other of others) await other.close();
  },

  async 'lists a thousand units'() {
    await checkLargeCluster(page.context());
  },
};

const steps = {
  async 'signs in with a one-time password'() {
    await page.goto('/');
    await heading('Sign in').waitFor();
    await checkPage('sign-in');
    const { files } = await coldLoad(page.context(), 'Sign in');
    assert(!files.some((name) => /Routes|echarts|Promql/.test(name)), 'a lazy chunk was loaded before sign-in');
    await signIn(administrator, 'a guess');
    await page.getByRole('alert').getByText('Incorrect username or password').waitFor();
    await signIn(administrator, secret);
    await heading('Set a password').waitFor();
    await checkPage('password');
    await setPassword(administrator);
  },

  async 'lets administrators operate outside production'() {
    await navigate('Units');
    await page
      .getByRole('row', { name: /unit-1/ })
      .getByRole('link')
      .click();
    await heading('unit-1').waitFor();
    await button('Move…').click({ trial: true });
    await navigate('Data centers');
    await link('guiyang-1').click();
    await heading('guiyang-1').waitFor();
    await button('Run drill…').click({ trial: true });
  },

  ...services.setup,
  ...delivery.setup,
  ...cloud.setup,

  async 'creates users'() {
    await navigate('Users');
    passwords.team = await createUser('zhou', 'Application team');
    passwords.operator = await createUser('zhang', 'Operator');
    passwords.approver = await createUser('li', 'Approver');
    passwords.auditor = await createUser('wang', 'Auditor');
    await page.getByRole('row', { name: /zhang/ }).getByText('Password change required').waitFor();
    await checkPage('users');
    await signOut(administrator);
  },

  async 'shows an application team its applications'() {
    await signIn('zhou', passwords.team);
    await setPassword('zhou');
    await navigate('Overview');
    await page.getByRole('row', { name: /^bank .*3 of 3 ready/ }).waitFor();
    await checkPage('team-home');
    await signOut('zhou');
  },

  async 'shows the overview'() {
    await signIn('zhang', passwords.operator);
    await setPassword('zhang');
    await heading('All 3 units are serving; no data at risk').waitFor();
    await page.getByRole('group', { name: 'Topology' }).getByText(/\d\/s/).first().waitFor();
    await page.getByRole('group', { name: 'Request rate' }).getByText(/\d\/s/).waitFor();
    await page
      .getByRole('group', { name: 'p99 latency' })
      .getByText(/\d m?s$/)
      .waitFor();
    await checkPage('overview');
    await coldLoad(page.context(), 'All 3 units are serving');
    // Animations respect the reduced-motion preference.
    const animations = () => page.evaluate(() => document.getAnimations().length);
    assert.equal(await animations(), 0);
    await page.emulateMedia({ reducedMotion: 'no-preference' });
    assert((await animations()) > 0);
    await page.emulateMedia({ reducedMotion: 'reduce' });
    await navigate('Units');
    await page.getByRole('row', { name: /unit-3/ }).waitFor();
    await checkPage('units');
  },

  async 'requests a move'() {
    await page
      .getByRole('row', { name: /unit-1/ })
      .getByRole('link')
      .click();
    await heading('unit-1').waitFor();
    await button('Move…').click();
    await page.getByRole('radio', { name: /chengdu-2/ }).check();
    await checkPage('move');
    await button('Move unit-1').click();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    await page.getByRole('listitem').getByText('Awaiting approval').waitFor();
    await signOut('zhang');
  },

  async 'approves the move'() {
    await signIn('li', passwords.approver);
    await setPassword('li');
    await navigate('Overview');
    await heading('Requests awaiting approval: 1').waitFor();
    await checkPage('approver-home');
    await button('Review…').click();
    await page.getByRole('dialog').getByText('move unit-1 from chengdu-1 to chengdu-2').waitFor();
    await checkPage('approve-move');
    await button('Approve').click();
    await page.getByRole('row', { name: /Move unit-1 to chengdu-2.*Succeeded/ }).waitFor();
    await signOut('li');
  },

  async 'shows the evidence of the move'() {
    await signIn('zhang', passwordOf('zhang'));
    await navigate('Units');
    await page
      .getByRole('row', { name: /unit-1/ })
      .getByRole('link')
      .click();
    await page.getByRole('listitem').getByText('Serving', { exact: true }).waitFor();
    await checkPage('unit');
    await page.getByRole('link', { name: 'Move unit-1 to chengdu-2' }).first().click();
    await heading('Evidence').waitFor();
    for (const layer of ['Control', 'Data', 'Access', 'Application']) {
      await page
        .getByRole('term')
        .filter({ hasText: new RegExp(`^${layer}$`) })
        .waitFor();
    }
    await checkPage('operation');
    await navigate('Operations');
    await page.getByRole('row', { name: /Move unit-1 to chengdu-2.*Succeeded/ }).waitFor();
    await checkPage('operations');
  },

  async 'shows a database and an application'() {
    await navigate('Databases');
    await page.getByText('9 of 9 healthy').waitFor();
    await page.getByRole('region', { name: 'Fleet' }).getByRole('row', { name: /^unit-2 5461-10922 \d+\./ }).waitFor();
    await checkPage('databases');
    await page
      .getByRole('row', { name: /unit-2 in chengdu-2/ })
      .getByRole('link')
      .click();
    await heading('unit-2 in chengdu-2').waitFor();
    // A report is read once. If the primary is too busy to answer, the report names the unit as missing.
    await button('Top statements').click();
    await page.getByRole('region', { name: 'Top statements' }).getByRole('columnheader', { name: 'Total time' }).waitFor();
    await button('Plan…').or(page.getByText('unit-2 was not examined')).first().waitFor();
    await checkPage('database');
    await navigate('Applications');
    await page.getByText('3 of 3 ready').waitFor();
    await checkPage('applications');
    await page.getByRole('link', { name: 'bank', exact: true }).click();
    await page.getByText('3 of 3 ready').waitFor();
    // Operators cannot edit applications.
    assert(await button('Edit…').isDisabled());
    await page.getByText('99.9% availability').first().waitFor();
    for (const missing of ['Loading…', 'No data']) await page.getByText(missing, { exact: true }).first().waitFor({ state: 'hidden' });
    await checkPage('application');
  },

  async 'ends a blocking session'() {
    await hostCommand('queue-for-a-lock');
    const application = page.url();
    const report = '/v1/database-health?topic=blocking&unit=unit-2';
    const hasQueue = async () => (await (await page.request.get(report)).json()).rows?.length === 2;
    const deadline = AbortSignal.timeout(60_000);
    while (!(await hasQueue())) deadline.throwIfAborted();

    await page.goto('/units/unit-2?health=blocking');
    await button('End session…').nth(1).waitFor();
    await checkPage('blocking');
    await button('End session…').first().click();
    await heading(/^End session: \d+ · .* · unit-2$/).waitFor();
    await button('End session').click();
    await page.locator('.page-header').getByText('Succeeded').waitFor();
    assert(!(await hasQueue()));
    await page.goto(application);
  },

  async 'shows an instance restart'() {
    await page
      .getByRole('row', { name: /bank-0 chengdu-2/ })
      .getByRole('link')
      .click();
    await heading('bank-0 in chengdu-2').waitFor();
    await hostCommand('kill-instance');
    const lines = (title) =>
      page
        .locator('section')
        .filter({ has: heading(title) })
        .getByRole('listitem');
    await lines('Events').filter({ hasText: 'process exited' }).first().waitFor();
    await lines('Logs').first().waitFor();
    await page.getByText('Ready', { exact: true }).waitFor();
    await checkPage('instance');
  },

  ...services.steps,
  ...delivery.steps,

  async 'drains and undrains by keyboard'() {
    await press(button('Infrastructure'));
    await press(page.getByRole('navigation').getByRole('link', { name: 'Data centers', exact: true }));
    await page.getByText('3 of 3 healthy').waitFor();
    await checkPage('datacenters');
    await press(link('chengdu-1'));
    for (const label of ['Drain', 'Undrain']) {
      await press(button(`${label}…`));
      await checkPage(label.toLowerCase());
      await press(button(`${label} chengdu-1`));
      await page.getByText('3 of 3 gateways updated.').waitFor();
      await press(button('Close'));
    }
    await checkPage('datacenter');
  },

  async 'shows application reports'() {
    await navigate('Business days');
    await page.getByRole('row', { name: /unit-3/ }).waitFor();
    await navigate('Trial balance');
    await heading('All ledgers balance').waitFor();
    await page.getByText('Data as of').waitFor();
    await page.getByRole('row', { name: /Current deposits/ }).waitFor();
    await checkPage('report');
  },

  async 'lists recent operations on the overview'() {
    await navigate('Overview');
    await link('Move unit-1 to chengdu-2').waitFor();
    await page.getByRole('group', { name: 'Replication lag' }).locator('strong', { hasText: /\d/ }).waitFor();
    await checkPage('overview-operations');
  },

  async 'queries metrics and logs with a shareable URL'() {
    await navigate('Metrics and logs');
    const query = page.getByRole('textbox', { name: 'PromQL query' });
    const completions = page.getByRole('listbox', { name: 'Completions' });
    for (const [typed, completion] of [
      ['dujiang_gateway_client_connections{d', 'dc'],
      ['="cheng', 'chengdu-1'],
    ]) {
      await query.pressSequentially(typed);
      await completions.getByRole('option', { name: completion, exact: true }).click();
    }
    assert.match(await query.textContent(), /\{dc="chengdu-1/);
    // A completion that was computed before the last keystroke leaves that character behind.
    await query.press('Control+a');
    await page.keyboard.insertText('dujiang_gateway_client_connections{dc="chengdu-1"}');
    await query.press('Escape');
    await button('Run query').click();
    await page.getByRole('slider').waitFor();
    await page.getByLabel('Data center').selectOption('chengdu-1');
    await page.getByRole('region', { name: 'Logs' }).getByRole('listitem').first().waitFor();
    await checkPage('explore');
    const address = page.url();
    await page.goto(address);
    assert.equal(await query.textContent(), 'dujiang_gateway_client_connections{dc="chengdu-1"}');
    await page.getByRole('slider').waitFor();
  },

  async 'lists the root keys'() {
    await navigate('Root keys');
    await page.getByRole('cell', { name: 'platform-ca', exact: true }).waitFor();
    await checkPage('keys');
  },

  async 'shows the results of the controllers'() {
    await navigate('Controllers');
    await page.getByRole('row', { name: /^units/ }).getByText('OK').waitFor();
    await checkPage('controllers');
  },

  async 'silences an alert and opens a runbook'() {
    await navigate('Alerts');
    await heading('Alerting rules').waitFor();
    await page
      .getByRole('row', { name: /^DiskAlmostFull/ })
      .getByRole('button', { name: 'Silence…' })
      .click();
    await page.getByLabel('Reason').fill('disk replacement');
    await checkPage('silence');
    await button('Silence').click();
    const silence = page
      .locator('section')
      .filter({ has: heading('Silences') })
      .getByRole('listitem');
    await silence.getByText(/^Silenced by zhang until .*: disk replacement$/).waitFor();
    await checkPage('alerts');
    await silence.getByRole('button', { name: 'Expire…' }).click();
    await button('Expire').click();
    await page.getByRole('dialog').waitFor({ state: 'detached' });
    await silence.waitFor({ state: 'detached' });
    await page.getByRole('link', { name: 'Runbook' }).first().click();
    await page.getByRole('article').getByRole('heading', { level: 1 }).waitFor();
    await checkPage('runbook');
  },

  ...(process.env.CONSOLE_STRESS ? stressSteps : {}),

  async 'translates pages to Chinese'() {
    await navigate('Overview');
    await button('中文').click();
    await heading(/全部 3 个单元服务正常/).waitFor();
    await checkPage('zh-overview');
    for (const [name, title] of Object.entries({ databases: '数据库', units: '单元' })) {
      await navigate(title);
      assert.doesNotMatch(await page.getByRole('region', { name: title }).innerText(), /serving|following|streaming|synchronous/i);
      await checkPage(`zh-${name}`);
    }
    await link('unit-1').click();
    await link('详情').click();
    await page.getByRole('definition').getByText('服务中').waitFor();
    await checkPage('zh-unit-details');
    assert.equal(await page.locator('html').getAttribute('lang'), 'zh');
    await button('English').click();
  },

  async 'runs a data center drill'() {
    // The drill verifies the data against its own workload only.
    await hostCommand('stop-load');
    await navigate('Data centers');
    await link('guiyang-1').click();
    await heading('guiyang-1').waitFor();
    await button('Run drill…').click();
    await page.getByLabel('Outage duration').fill('3');
    await page.getByLabel('Workload (requests per second)').fill('20');
    await page.getByRole('dialog').getByText('unit-3 will fail over').waitFor();
    await checkPage('drill');
    await button('Run drill').click();
    await heading('Drill: guiyang-1 outage').waitFor();
    const reached = (step) => page.getByRole('listitem').getByText(step, { exact: true }).first().waitFor();
    for (const step of ['Workload started', 'Fault injected', 'Service restored']) await reached(step);
    await checkPage('drill-running');
    await page.getByRole('link', { name: 'Failover of unit-3 from guiyang-1' }).waitFor();
    await reached('Recovered');
    await heading('Evidence').waitFor();
    await page
      .getByText(/nothing lost or duplicated/)
      .filter({ visible: true })
      .first()
      .waitFor();
    await checkPage('drill-evidence');
    await navigate('Operations');
    await page.getByRole('row', { name: /Drill: guiyang-1 outage.*Succeeded/ }).waitFor();
  },

  async 'runs a preflight check and resets flap protection'() {
    await navigate('Units');
    await page
      .getByRole('row', { name: /unit-3/ })
      .getByRole('link')
      .click();
    await heading(/^unit-3$/).waitFor();
    await button('Failover preflight check…').click();
    await checkPage('preflight');
    await button('Run check').click();
    await page
      .getByRole('dialog')
      .getByText(/^Test promotion succeeded/)
      .waitFor();
    await page.getByRole('dialog').getByText('All certificates are valid').waitFor();
    await checkPage('preflight-result');
    await button('Close').click();
    await button('Start operation…').click();
    await page.getByLabel('Type', { exact: true }).selectOption('force-promote');
    await checkPage('force-promote');
    await page.getByLabel('Type', { exact: true }).selectOption('allow-failover');
    await button('Start operation').click();
    await heading('Reset flap protection unit-3').waitFor();
    await page.locator('.page-header').getByText('Succeeded').waitFor();
  },

  async 'opens a trace from a log line'() {
    // Runs after the drill, whose verification would flag this unjournaled write.
    const trace = await sendTracedRequest(gateway);
    await navigate('Metrics and logs');
    await page.getByLabel('Data center').selectOption('All');
    await page.getByRole('searchbox').fill(`commit process=bank trace=${trace}`);
    await button('Search').click();
    const lines = page.getByRole('region', { name: 'Logs' }).getByRole('listitem');
    await lines.first().click();
    await page.getByRole('link', { name: 'View trace' }).click();
    await page.waitForURL((address) => address.searchParams.get('logs') === `trace=${trace}`);
    const waterfall = page.getByRole('table', { name: 'Trace' });
    await waterfall
      .getByRole('row', { name: /^commit bank/ })
      .first()
      .waitFor();
    await checkPage('trace');
  },

  async 'backs up and restores a unit'() {
    const backups = page.getByRole('region', { name: 'Backups' });
    await page.goto('/units/unit-2');
    await button('Back up…').click();
    await button('Back up').click();
    await page.getByRole('listitem').getByText('and its WAL are in the repository').first().waitFor();
    await page.goto('/units/unit-2');
    await button('Restore…').click();
    await page.getByLabel('Copy name').fill('inspection');
    await checkPage('restore');
    await button('Restore').click();
    await page.getByRole('listitem').getByText('holds unit-2 as of').first().waitFor();
    await page.goto('/units/unit-2');
    await backups.getByRole('cell', { name: 'Full' }).first().waitFor();
    await page.getByRole('row', { name: /^inspection/ }).waitFor();
    await checkPage('backups');
    const name = await page.evaluate(async () => {
      const { csrf } = await (await fetch('/v1/session')).json();
      const body = JSON.stringify({ type: 'fleet', params: { job: 'backup', wave_size: 4 } });
      const headers = { 'content-type': 'application/json', 'x-csrf-token': csrf };
      return (await (await fetch('/v1/operations', { method: 'POST', headers, body })).json()).metadata.name;
    });
    await page.goto(`/operations/${name}`);
    await page.getByRole('row', { name: '1 (canary) unit-1 Succeeded' }).waitFor();
    await checkPage('waves');
  },

  async 'reports a control plane outage'() {
    await hostCommand('suspend-control-plane');
    await page.getByText('The control plane has been unreachable since').waitFor();
    await checkPage('disconnected');
    await hostCommand('resume-control-plane');
    await page.getByText('Connection restored.').waitFor();
    await page.getByText('The control plane has been unreachable since').waitFor({ state: 'detached' });
    await signOut('zhang');
  },

  async 'gives auditors read-only access'() {
    await signIn('wang', passwords.auditor);
    await setPassword('wang');
    await navigate('Overview');
    await heading('Audit overview').waitFor();
    await link('Drill: guiyang-1 outage').first().waitFor();
    await checkPage('auditor-home');
    await navigate('Audit log');
    await page
      .getByRole('row', { name: /zhang.*operations\.create/ })
      .first()
      .waitFor();
    await checkPage('audit');
    await page.goto('/alerts');
    await heading('Alerting rules').waitFor();
    assert(
      await page
        .getByRole('row', { name: /^DiskAlmostFull/ })
        .getByRole('button', { name: 'Silence…' })
        .isDisabled(),
    );
    await page.goto('/units/unit-1');
    await page.getByText('Your role does not permit this').first().waitFor();
    for (const label of ['Move…', 'Failover preflight check…', 'Start operation…', 'Edit…', 'Delete…'])
      assert(await button(label).isDisabled());
    // The server also enforces the permission.
    const result = await page.evaluate(async () => {
      const { csrf } = await (await fetch('/v1/session')).json();
      const body = JSON.stringify({ type: 'move', params: { unit: 'unit-1', to: 'chengdu-1' } });
      const headers = { 'content-type': 'application/json', 'x-csrf-token': csrf };
      const response = await fetch('/v1/operations', { method: 'POST', headers, body });
      return [response.status, (await response.json()).code];
    });
    assert.deepEqual(result, [403, 'identity.forbidden']);
  },

  ...cloud.steps('wang'),
};

await runSteps(steps).finally(() => host.close());
