/** Browser test of the tenant portal, capacity and flow matrix, which needs no Incus. `platform.mjs` runs it. */
import assert from 'node:assert/strict';
import { actions } from './support/actions.mjs';

const PRICES = { cpu: '0.12', memory: '0.04', storage: '0.0007', instance: '0.35', database: '0.90', address: '0.02', balancer: '0.05' };

/** Specs by path, in the order of their references. */
const RESOURCES = {
  'flavors/small': { cpu: 1, memory_mib: 256, disk_gib: 1 },
  'images/busybox': {},
  'zones/dev-test': { approval: false, flavors: ['small'], images: ['busybox'] },
  'zones/dmz': { approval: true, flavors: ['small'], images: ['busybox'] },
  'pricelists/standard-2025': { effective_from: '2025-01-01T00:00:00+08:00', currency: 'CNY', prices: PRICES },
  'tenants/leshan': { display: 'Leshan Credit Union', quota: { cpu: 8 }, budget: '5000.00' },
  'tenants/yibin': {},
  'projects/loans?scope=leshan': {},
  'projects/mobile?scope=yibin': {},
  'environments/dev?scope=leshan/loans': { zone: 'dev-test' },
  'environments/edge?scope=leshan/loans': { zone: 'dmz' },
  'environments/dev?scope=yibin/mobile': { zone: 'dev-test' },
  'flowrules/web?scope=leshan/loans/edge': { from: 'leshan/loans/dev', to: 'leshan/loans/edge', ports: [443], reason: 'Smoke tests' },
};

const APPLICATION = {
  command: '/bin/sh',
  args: ['-c', 'echo loan service started; exec python3 -m http.server --bind 127.0.0.1 $PORT'],
  data_centers: ['chengdu-1'],
  singleton: false,
  instances: 1,
  routes: [],
  cpu_millis: 500,
  memory_mib: 128,
};

export function cloudScenario(page, checkPage) {
  const { button, link, heading, navigate, put, signIn, setPassword, signOut } = actions(page);
  const dialog = page.getByRole('dialog');
  let password;

  /** Runs as an administrator, before there is an approver. */
  const setup = {
    async 'creates tenants and a tenant administrator'() {
      for (const [path, spec] of Object.entries(RESOURCES)) await put(path, spec);
      await navigate('Users');
      await button('Create user…').click();
      await page.getByLabel('Username', { exact: true }).fill('chen');
      await page.getByRole('checkbox', { name: /^Tenant administrator/ }).check();
      await page.getByLabel('Scope: a tenant').fill('leshan');
      await button('Save').click();
      password = await dialog.locator('code').textContent();
      await button('Close').click();
      await page.getByText('Tenant administrator (leshan)').waitFor();
    },
  };

  /** Starts with a member of staff signed in. */
  const steps = (staff) => ({
    async 'explains that there are no pools'() {
      await navigate('Capacity');
      await page.getByText('make up MANIFEST=examples/cloud.yaml').waitFor();
      await checkPage('capacity');
    },

    async 'shows the flow matrix and checks a connection'() {
      await navigate('Flow matrix');
      await page.getByRole('row', { name: /^dev-test Only within an environment TCP 443/ }).waitFor();
      await page.getByRole('searchbox').fill('leshan');
      await page.getByRole('row', { name: /^leshan\/loans\/dev .*Allowed TCP 443/ }).waitFor();
      await page.getByLabel('Source').fill('leshan/loans/dev');
      await page.getByLabel('Destination').fill('leshan/loans/edge');
      for (const [port, verdict] of Object.entries({ 22: 'Denied', 443: 'Allowed' })) {
        await page.getByLabel('Port', { exact: true }).fill(port);
        await button('Check').click();
        await page.getByRole('status').getByText(verdict, { exact: true }).waitFor();
      }
      await checkPage('flow-matrix');
      await navigate('Overview');
      await signOut(staff);
    },

    async 'shows a tenant’s user only their tenant'() {
      await signIn('chen', password);
      await setPassword('chen');
      await heading('Leshan Credit Union').waitFor();
      await page.goto('/portal?scope=yibin');
      await link('leshan/loans/dev').waitFor();
      await page.getByText('0.00 / 5,000.00 CNY').waitFor();
      await page.getByText('Hosts', { exact: true }).waitFor({ state: 'detached' });
      assert.doesNotMatch(await page.locator('body').textContent(), /yibin|Capacity|Pools|Hosts|Data centers/);
      await checkPage('portal');
      const [download] = await Promise.all([page.waitForEvent('download'), link('Download FOCUS CSV').click()]);
      assert.equal(await download.failure(), null);
    },

    async 'estimates the cost of a machine'() {
      await button('Create machine…').click();
      await dialog.getByText('0.1307 CNY per hour, 95.41 CNY per month').waitFor();
      await dialog.getByText('ask a platform administrator for more capacity').waitFor();
      assert(await button('Create machine').isDisabled());
      await dialog.getByLabel('Environment').selectOption('leshan/loans/edge');
      await dialog.getByText('take effect after approval').waitFor();
      await checkPage('create-machine');
      await button('Cancel').click();
    },

    async 'offers actions while discovery is slow'() {
      await page.route('**/v1/api-resources', () => {});
      await page.reload();
      await button('Create environment…').click({ trial: true });
      await link('Projects').waitFor();
      await page.unroute('**/v1/api-resources');
      await page.reload();
    },

    async 'creates a project under its natural name'() {
      await navigate('Projects');
      await button('Create project…').click();
      await dialog.getByLabel('Name', { exact: true }).fill('cards');
      await dialog.getByText('leshan/cards').waitFor();
      await checkPage('create-project');
      await button('Save').click();
      await heading('cards').waitFor();
    },

    async 'lists what runs in an environment, and adds a member to it'() {
      // A tenant may deploy a process only where agents can give it a user of its own.
      const canDeploy = process.getuid() === 0;
      if (canDeploy) await put('applications/web?scope=leshan/loans/dev', APPLICATION);
      await page.goto('/');
      await link('leshan/loans/dev').click();
      if (canDeploy) await page.getByRole('row', { name: /^web Application/ }).waitFor();
      await button('Add member…').click();
      await dialog.getByLabel('Username').fill('li');
      await checkPage('add-member');
      await button('Save').click();
      await dialog.getByText('One-time password of li@leshan').waitFor();
      await button('Close').click();
      await page.getByText('Member (leshan/loans/dev)').waitFor();
      if (canDeploy) {
        await page.getByText('loan service started').first().waitFor();
        await page.locator('section', { has: heading('Metrics') }).getByText(/\d MiB/).first().waitFor();
      }
      await checkPage('environment');
      if (!canDeploy) return;
      await link('web').click();
      await heading('web').waitFor();
    },

    async 'removes a member'() {
      await navigate('Members');
      await button('Remove member…').click();
      await button('Remove member').click();
      await page.getByText('No items.').waitFor();
      await page.goto('/');
    },

    async 'requests an environment that needs approval'() {
      await button('Create environment…').click();
      await dialog.getByLabel('Project').selectOption('leshan/loans');
      await dialog.getByLabel('Name').fill('web');
      await dialog.getByLabel('Zone').selectOption('dmz');
      await button('Create environment').click();
      await heading('Apply environments/web (leshan/loans/web)').waitFor();
      await page.getByRole('row', { name: 'spec.zone – "dmz"' }).waitFor();
      await checkPage('apply-operation');
      await button('Withdraw…').click();
      await button('Withdraw').click();
      await page.locator('.page-header').getByText('Cancelled').waitFor();
    },
  });

  return { setup, steps };
}
