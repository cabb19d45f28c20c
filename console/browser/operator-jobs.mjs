/** An operator's ten most common jobs, in Chinese, on a production platform. Usage: node operator-jobs.mjs URL PASSWORD DIR */
import assert from 'node:assert/strict';
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';
import { fireAlerts } from './support/firing-alerts.mjs';

const [url, password, dir] = process.argv.slice(2);
const { page, checkPage, checkText, runSteps } = await launch(url, dir, { language: 'zh' });
const { button, heading, link, navigate, signIn, signOut } = actions(page, 'zh');
const silences = await fireAlerts(page, ['BackupNotVerified'], { unit: 'unit-1' });

const dialog = page.getByRole('dialog');
const shows = (text) => page.getByRole('main').getByText(text).filter({ visible: true }).first().waitFor();
const hasState = (state) => page.locator('.page-header').getByText(state, { exact: true }).waitFor();
const read = async (path) => page.evaluate(async (path) => (await fetch(`/v1/${path}`)).json(), path);

async function open(list, name) {
  await navigate(list);
  await page.getByRole('heading', { name: list, level: 1 }).waitFor();
  await link(name).first().waitFor();
  await checkText(list);
  await link(name).first().click();
}

async function submit() {
  await checkText('dialog');
  await dialog.locator('button.primary').click();
}

/** Confirms an action, and waits on its operation's page until it has succeeded. */
async function perform(action, fill = async () => {}) {
  await button(`${action}…`).click();
  await fill();
  await submit();
  await hasState('成功');
  await checkText(action);
}

async function switchUser(from, to) {
  await signOut(from);
  await signIn(to, password);
}

await runSteps({
  async '1. remedies the most urgent notice, and checks the unit'() {
    await page.goto('/');
    await signIn('wang', password);
    await heading('客户服务正常，但 unit-1 无法自动故障切换').waitFor();
    await checkPage('operator-overview');
    await perform('重置防抖动保护');
    await navigate('概览');
    // The fake hosts report no etcd member, so the headline cannot promise a failover.
    await heading('单元服务正常').waitFor();

    await open('单元', 'unit-1');
    await link('详情').click();
    await shows('其他所有副本均在同步集中');
    await checkPage('operator-unit-details');
  },

  async '2. silences an alert and reads its runbook'() {
    await navigate(/^告警/);
    await shows('单元 unit-1 最近八天没有成功的恢复验证');
    await button('静默…').first().click();
    await dialog.getByLabel('原因').fill('正在补做验证');
    await submit();
    await shows('正在补做验证');
    assert.deepEqual(silences[0].matchers.map(({ value }) => value), ['BackupNotVerified', 'unit-1']);
    await checkPage('operator-alerts');

    await link('处置手册').first().click();
    await shows('无人知道其备份能否恢复');
    await checkText('runbook');
  },

  async '3. backs a unit up and verifies the backup'() {
    await open('单元', 'unit-1');
    await perform('备份');
    await shows(/备份 \S+ 及其 WAL 已存入仓库/);
    await link('unit-1').click();
    await perform('恢复验证');
  },

  async '4. restores a copy, after an error that names its cause'() {
    await link('unit-1').click();
    await perform('恢复', async () => {
      await dialog.getByLabel('副本库名称').fill('inquiry');
      await dialog.getByLabel('恢复至').fill('2099年1月1日');
      await submit();
      await dialog.getByRole('alert').getByText('允许范围：不晚于').waitFor();
      await dialog.getByLabel('恢复至').fill('２０２０/1/3 9:30');
      await submit();
      await dialog.getByRole('alert').getByText('2020-01-03 09:30:00 UTC+8').waitFor();
      await checkPage('operator-restore-error');
      await dialog.getByLabel('恢复至').clear();
    });
    await shows('副本库 inquiry 包含 unit-1');
    await link('unit-1').click();
    await button('删除副本库…').click();
    await heading('删除副本库：inquiry').waitFor();
    await button('取消').click();
  },

  async '5. moves a unit and reads the evidence'() {
    await button('迁移…').first().click();
    await dialog.locator('[value=b]').check();
    await submit();
    await link('将 unit-1 迁移至 b').first().click();
    await hasState('成功');
    await heading('安全规则').waitFor();
    await shows('wang 申请：将 unit-1 从 a 迁移至 b');
    await checkPage('operator-move');
    assert.equal((await read('units/unit-1')).status.home, 'b');
  },

  async '6. drains a data center and returns it to service'() {
    await open('数据中心', 'c');
    await button('摘除流量…').click();
    await submit();
    await button('重新接入流量…').click();
    assert.equal((await read('datacenters/c')).status.drained.requested_by, 'wang');
    await submit();
    await dialog.waitFor({ state: 'hidden' });
    await button('摘除流量…').waitFor();
  },

  async '7. cordons a host for maintenance'() {
    await open('主机', 'c');
    await perform('停止调度');
    assert.equal((await read('hosts/c')).status.phase, 'cordoned');
    await link('c').click();
    await button('恢复调度…').waitFor();
    assert.equal(await button('停止调度…').count(), 0);
    await perform('恢复调度');
  },

  async '8. restarts an application'() {
    await open('应用', 'shop');
    await perform('重启');
    await shows('重启 shop 的实例');
  },

  async '9. requests write access to a database, which the approver rejects'() {
    await open('单元', 'unit-1');
    await button('发起操作…').click();
    await dialog.getByLabel('类型').selectOption('grant-write-access');
    await dialog.getByLabel('原因').fill('更正工单 4711');
    await dialog.getByText('申请人需要写入数据库的原因').waitFor();
    await submit();
    await hasState('待审批');

    await switchUser('wang', 'li');
    await button('审批…').click();
    await dialog.getByText('在一小时内通过 psql 写入 unit-1：更正工单 4711').waitFor();
    await button('拒绝…').click();
    await dialog.getByLabel('原因').fill('工单尚未复核');
    await submit();
    await page.getByRole('table').getByRole('link', { name: '授予写权限 unit-1' }).click();
    await hasState('已拒绝');
    await shows('工单尚未复核');
    await checkText('rejection');
  },

  async '10. changes a unit, and the approver sees the exact change'() {
    const before = (await read('units/unit-1')).spec.buffers_mb;
    await switchUser('li', 'admin');
    await open('单元', 'unit-1');
    await button('编辑…').click();
    await dialog.getByLabel('共享缓冲区').fill('512');
    await checkPage('operator-edit');
    await submit();
    await hasState('待审批');

    await switchUser('admin', 'li');
    await button('审批…').click();
    await dialog.getByRole('row', { name: `共享缓冲区（MiB） spec.buffers_mb ${before} 512` }).waitFor();
    await checkPage('operator-approval');
    await button('批准').click();
    await page.getByRole('table').getByRole('link', { name: '变更 units/unit-1' }).click();
    await hasState('成功');
    await checkText('approval');
    assert.equal((await read('units/unit-1')).spec.buffers_mb, 512);
  },
});
