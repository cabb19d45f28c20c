/**
 * The ten most common jobs of a tenant, in Chinese and without YAML. The API confirms the effect of each change.
 * The users `chen` (tenant-admin@emei) and `admin` have the given password. `emei/web/dev` runs the second release of `loans`.
 */
import assert from 'node:assert/strict';
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';
import { fakeTelemetry } from './support/fake-telemetry.mjs';

const [url, password, dir] = process.argv.slice(2);
assert(dir, 'usage: node browser/tenant-jobs.mjs URL PASSWORD SCREENSHOT_DIR');

const DEV = 'emei/web/dev';
const UAT = 'emei/cards/uat';
const LOG_MESSAGE = '征信查询超时';
const PRIVATE_KEY = 'first-line\nsecond-line';

const { page, checkPage, checkText, runSteps } = await launch(url, dir, { language: 'zh' });
const { button, link, heading, navigate, put, signIn, signOut } = actions(page, 'zh');
const dialog = page.getByRole('dialog');
const header = page.locator('.page-header');
const scopeSelector = page.getByLabel('当前范围');
const field = (label) => dialog.getByLabel(label, { exact: true });
const row = (name) => page.getByRole('row', { name });
const optionsOf = (select) => select.locator('option:enabled').evaluateAll((options) => options.flatMap(({ value }) => value || []));
const read = (path, scope = DEV) => page.evaluate(async (url) => (await fetch(url)).json(), `/v1/${path}?scope=${scope}`);

async function submit(label = '保存') {
  await checkText(await dialog.getByRole('heading', { level: 2 }).textContent());
  await button(label).click();
  await dialog.waitFor({ state: 'detached' });
}

async function addEntry(number, key, value) {
  await button('添加').click();
  await field(`键 ${number}`).fill(key);
  await field(`${key} 的值`).fill(value);
}

async function finishOperation(name) {
  await header.getByText('成功').waitFor();
  await checkText(name);
  await page.goBack();
}

/** On the page of a running machine. The fake engine cannot lose a host, so the responses are edited. */
async function checkLostMachine() {
  await page.getByText('DNS 名称').waitFor();
  assert(await button('创建快照…').isEnabled());

  const machine = await read('machines/batch', UAT);
  machine.status.state = 'unknown';
  Object.assign(machine.status.conditions[0], { status: 'Unknown', reason: 'its host node2 does not respond' });
  await page.route('**/v1/machines/*', (route) => route.fulfill({ json: machine }));

  await page.getByText('所在主机 node2 无响应').waitFor();
  for (const label of ['变更规格…', '创建快照…', '立即备份…']) assert(await button(label).isDisabled(), label);
  assert(await button('关机…').isEnabled());
  await checkPage('tenant-lost-machine');
  await page.unroute('**/v1/machines/*');
}

await runSteps({
  async 'signs in'() {
    await page.goto('/');
    await page.request.post('/v1/session', { data: { user: 'admin', password } });
    await put('tenants/emei', { display: '峨眉山农信社', budget: '5000.00', quota: { cpu: 16, memory_mib: 8192, storage_gib: 200, machines: 10 } });
    await fakeTelemetry(page, { scope: DEV, application: (await read('applications/loans')).metadata.id, message: LOG_MESSAGE });
    // The fake Incus has no shell, so the terminal gets an echo.
    await page.routeWebSocket(/\/terminal\?/, (socket) => socket.onMessage((input) => socket.send(input)));
    await page.context().clearCookies();

    await page.reload();
    await signIn('chen', password);
    await heading('峨眉山农信社').waitFor();
    assert.deepEqual(await optionsOf(scopeSelector), ['emei', 'emei/web', DEV]);
  },

  async '1. creates a project and an environment'() {
    await button('创建项目…').click();
    await field('名称').fill('web');
    await button('保存').click();
    await dialog.getByRole('alert').getByText('已存在').first().waitFor();
    await checkText('duplicate name');
    await field('名称').fill('cards');
    await dialog.getByText('emei/cards').waitFor();
    await dialog.getByRole('checkbox', { name: '配额' }).check();
    await field('vCPU').fill('1');
    await submit();

    await scopeSelector.selectOption('emei/cards');
    await button('创建环境…').click();
    assert.deepEqual(await optionsOf(field('项目')), ['emei/cards']);
    await field('名称').fill('uat');
    await submit('创建环境');
    await page.getByText('此环境中还没有资源').waitFor();
  },

  async '2. creates a machine, opens its terminal, and raises the quota that it exhausts'() {
    await button('创建云主机…').click();
    await field('名称').fill('batch');
    await dialog.locator('option:disabled', { hasText: /^\s*large.*配额/ }).waitFor({ state: 'attached' });
    await dialog.getByText('预估费用').waitFor();
    await checkPage('tenant-machine');
    await submit('创建云主机');
    await header.getByText('运行中').waitFor();

    await button('终端…').click();
    await dialog.getByText('已以 root 身份连接').waitFor();
    await page.keyboard.type('ls /');
    await dialog.locator('.xterm-rows').getByText('ls /').waitFor();
    await checkPage('tenant-terminal');
    await button('关闭').click();
    await checkLostMachine();

    await scopeSelector.selectOption('');
    const notice = page.getByRole('listitem').filter({ hasText: 'emei/cards 的配额已用尽' });
    await notice.waitFor();
    await row(/^batch 云主机 运行中/).waitFor();
    await checkPage('tenant-home');
    await button('调整配额…').click();
    await field('vCPU').fill('4');
    await submit();
    await notice.waitFor({ state: 'detached' });
    assert.equal((await read('projects/cards', 'emei')).spec.quota.cpu, 4);
  },

  async '3. opens a port to another environment'() {
    await link(UAT).click();
    await button('创建访问规则…').click();
    await field('名称').fill('https');
    await field('来源').selectOption(DEV);
    await field('目标').selectOption(`${UAT}/batch`);
    assert.deepEqual(await optionsOf(field('目标')), [UAT, `${UAT}/batch`]);
    await field('原因').fill('联调测试');
    await field('端口 1').fill('443');
    await checkPage('tenant-flow-rule');
    await submit();
    assert.deepEqual((await read('flowrules/https', UAT)).spec.ports, [443]);
  },

  async '4. reads the health, metrics and logs of an environment'() {
    await navigate('概览');
    await link(DEV).click();
    await row(/^loans 应用 .*3\/3/).waitFor();
    await row(/数据库 服务中/).waitFor();
    await page.getByText(LOG_MESSAGE).waitFor();
    await page.getByText('42', { exact: true }).first().waitFor();
    await heading('每日费用').waitFor();
    assert.equal(await link('batch').count(), 0);
    await checkText('environment');
  },

  async '5. finds an application and restarts it'() {
    await page.keyboard.press('/');
    await page.keyboard.insertText('loan');
    await page.getByRole('option', { name: `loans ${DEV} 应用`, selected: true }).waitFor();
    await checkPage('tenant-environment');
    await page.keyboard.press('Enter');

    const before = await read('applications/loans');
    await button('重启…').click();
    await submit('重启');
    await finishOperation('restart');
    assert((await read('applications/loans')).status.last_revision > before.status.last_revision);
  },

  async '6. rolls back a release'() {
    await button('回滚…').click();
    await heading('回滚：loans-2 → loans-1').waitFor();
    await submit('回滚');
    await finishOperation('rollback');
    assert.equal((await read('applications/loans')).spec.env.VERSION, '1');
  },

  async '7. scales the application'() {
    await button('扩缩容…').click();
    await field('实例').fill('2');
    await button('保存').click();
    await dialog.getByText('应用没有负责人').waitFor();
    await submit();
    assert.equal((await read('applications/loans')).spec.instances, 2);
    await header.getByText('6/6').waitFor();
    await checkPage('tenant-application');
  },

  async '8. changes its configuration and secrets'() {
    await link('配置与密钥').click();
    await button('编辑配置…').click();
    await addEntry(1, 'loan.limit', '500000');
    await submit();
    assert.deepEqual((await read('configs/loans')).spec.values, { 'loan.limit': '500000' });

    await button('添加共享配置文件…').click();
    await page.getByRole('dialog').getByLabel('配置 ID').fill('common.yaml');
    await page.getByRole('dialog').getByLabel('内容').fill('password: a-secret');
    await button('保存文件').click();
    await page.getByText('第 1 行含有密码').waitFor();
    await checkPage('tenant-document');
    await page.getByRole('dialog').getByLabel('内容').fill('limit: 5');
    await button('保存文件').click();
    await page.getByText('common.yaml', { exact: true }).waitFor();

    await button('编辑密钥…').click();
    await addEntry(1, 'sms-key', 'a-secret');
    await submit();
    await row(/^sms-key •+$/).waitFor();
    const before = (await read('secrets/loans')).spec.secrets;

    await button('编辑密钥…').click();
    await addEntry(2, 'tls-key', PRIVATE_KEY);
    assert.equal(await field('tls-key 的值').evaluate((input) => getComputedStyle(input).webkitTextSecurity), 'disc');
    assert.doesNotMatch(await page.locator('body').innerText(), /a-secret|first-line|encrypted:/);
    await checkPage('tenant-secrets');
    const [request] = await Promise.all([page.waitForRequest((request) => request.method() === 'PUT'), submit()]);
    assert.deepEqual(request.postDataJSON().spec.secrets, { ...before, 'tls-key': PRIVATE_KEY });
  },

  async '9. reads an invoice'() {
    await navigate('概览');
    await link('2026-01').click();
    await row(new RegExp(`^${DEV} CPU first 744.0000 核·小时 0.12 89.28$`)).waitFor();
    await checkPage('tenant-invoice');
  },

  async '10. adds a colleague, who is offered only what the roles allow'() {
    await navigate('成员');
    await button('添加成员…').click();
    await field('用户名').fill('li');
    await field('范围').selectOption(DEV);
    await button('添加').click();
    await dialog.getByRole('combobox', { name: '角色' }).last().selectOption('tenant-admin');
    await field('范围').last().selectOption('emei/cards');
    await checkPage('tenant-member');
    await button('保存').click();
    const oneTimePassword = await dialog.getByRole('status').locator('code').textContent();
    await button('关闭').click();

    await signOut('chen');
    await signIn('li@emei', oneTimePassword);
    await page.getByLabel(/^新密码/).fill(password);
    await page.getByLabel(/^确认/).fill(password);
    await page.keyboard.press('Enter');

    await navigate('环境');
    await link('uat').click();
    await button('创建访问规则…').waitFor();
    await scopeSelector.selectOption(DEV);
    await link(DEV).click();
    await row(/^loans 密钥/).waitFor();
    await button('创建访问规则…').waitFor({ state: 'detached' });
    assert.deepEqual(await header.getByRole('button').allTextContents(), ['创建云主机…', '创建云硬盘…']);
    await checkText('member');
  },
});
