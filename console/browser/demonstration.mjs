/** Browser test of the demonstration: an operator loses a data center while a customer pays, and then a region.
 * With `RECORD=1` it also saves the pictures of the README; see scripts/record-pictures. */
import assert from 'node:assert/strict';
import { readFile } from 'node:fs/promises';
import { join } from 'node:path';
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';
import { NO_FILM, film } from './support/film.mjs';
import * as mobile from './support/mobile.mjs';

const [summaryFile, language, dir] = process.argv.slice(2);
assert(dir, 'usage: node browser/demonstration.mjs OUTPUT_OF_UP.json en|zh SCREENSHOT_DIR');

const DC = 'chengdu-1';
const TEXTS = {
  en: {
    locale: 'en-GB',
    mark: 'Demonstration',
    healthy: 'All 4 units are serving; no data at risk',
    overview: 'Overview',
    serviceMap: 'Service map',
    rate: 'Request rate',
    share: 'Share of application bank',
    lose: 'Lose a data center…',
    loseRegion: 'Lose a region…',
    confirm: /^Power off /,
    running: 'A drill is in progress',
    drill: 'Drill',
    failingOver: `${DC} is off.`,
    topology: 'Topology',
    unreachable: 'Unreachable',
    heldNow: /\d+ requests? held/,
    acknowledged: 'Payments acknowledged',
    lost: 'Payments lost',
    held: 'Requests held',
    pause: 'Longest pause',
    promoted: /New primaries: .*unit-1 in /,
    verified: 'Signature verified',
    report: 'Signed report',
    succeeded: 'Succeeded',
    cancel: 'Cancel operation',
    cancelled: 'Cancelled',
    close: 'Close',
    note: 'Paid during the drill',
  },
  zh: {
    locale: 'zh-CN',
    mark: '演示环境',
    healthy: /全部 4 个单元服务正常/,
    overview: '概览',
    serviceMap: '服务拓扑',
    rate: '请求速率',
    share: '应用 bank 的分摊',
    lose: '模拟数据中心故障…',
    loseRegion: '模拟地域故障…',
    confirm: /^切断 /,
    running: '已有演练正在进行',
    drill: '演练',
    failingOver: `${DC} 已断电。`,
    topology: '拓扑',
    unreachable: '不可达',
    heldNow: /已暂存 \d+ 个请求/,
    acknowledged: '已确认的支付交易',
    lost: '丢失的支付交易',
    held: '暂存的请求',
    pause: '最长中断',
    promoted: /新主库：.*unit-1 在 /,
    verified: '签名已验证',
    report: '签名报告',
    succeeded: '成功',
    cancel: '取消操作',
    cancelled: '已取消',
    close: '关闭',
    note: '演练期间的付款',
  },
};
const text = TEXTS[language];

const isRecording = !!process.env.RECORD;
const WINDOW = { width: 1280, height: 930 };
const PHONE = { width: 390, height: 844 };
/** How long the page stays open before a picture, so that its charts are not nearly empty. */
const WARM_UP_MS = 2 * 60_000;
/** Covers the preparation or the recovery of a drill on a busy machine. */
const DRILL_TIMEOUT = { timeout: 240_000 };
const INTERNAL_ID = /--[a-z2-7]{12}\b|applications\/\w+/;

const summary = JSON.parse(await readFile(summaryFile, 'utf8'));
const { browser, page, checkPage, checkText, runSteps } = await launch(summary.console[0], dir, { language });
const { button, heading, link, navigate, signIn, setPassword } = actions(page, language);
const phone = await browser.newPage({ viewport: PHONE, deviceScaleFactor: 2, locale: text.locale });

const panel = page.getByRole('region', { name: text.drill, exact: true });
const topology = page.getByRole('group', { name: text.topology, exact: true });
const figure = (name) => panel.getByRole('group', { name }).locator('strong').textContent();
const toMinorUnits = (amount) => BigInt(amount.replace('.', ''));

/** Checks a page that a newcomer sees. Its picture shows the window, or only `part`. */
async function inspect(name, part = page) {
  assert.doesNotMatch(await page.getByRole('main').innerText(), INTERNAL_ID, name);
  await checkText(name);
  await part.screenshot({ path: join(dir, `${name}.png`) });
}

/** Starts a customer's payment at the power-off, and follows the failure on the topology. Returns the posting's id. */
async function payDuringOutage() {
  await panel.getByText(text.failingOver).waitFor(DRILL_TIMEOUT);
  const [posting] = await Promise.all([
    mobile.pay(phone, { amount: '12.50', text: text.note }),
    topology.getByText(text.unreachable, { exact: true }).first().waitFor(),
    topology.getByText(text.heldNow).first().waitFor(),
  ]);
  return posting;
}

let balanceBefore;

await runSteps({
  async 'marks the demonstration, and shows its traffic'() {
    await page.setViewportSize(WINDOW);
    await page.goto('/');
    await signIn(summary.first_user.name, summary.first_user.one_time_password);
    await setPassword(summary.first_user.name);
    await page.getByRole('banner').getByText(text.mark, { exact: true }).waitFor();
    await heading(text.healthy).waitFor(DRILL_TIMEOUT);
    await page.getByRole('group', { name: text.rate }).locator('strong', { hasText: /[1-9]/ }).waitFor(DRILL_TIMEOUT);
  },

  async 'shows a customer the statement'() {
    await mobile.signIn(phone, summary.demonstration.sites[0]);
    assert((await mobile.statement(phone)).length > 3, 'the customer has a history');
    balanceBefore = await mobile.balance(phone);
    await phone.screenshot({ path: join(dir, 'mobile.png') });
  },

  async 'shows names instead of ids'() {
    if (isRecording) await page.waitForTimeout(Math.max(0, WARM_UP_MS - (await page.evaluate(() => performance.now()))));

    await navigate(text.serviceMap);
    await page.getByRole('row', { name: /^mobile bank / }).waitFor();
    await inspect('services', page.getByRole('main'));

    await link('bank').first().click();
    await page.getByText(/\binstance=bank-0\b/).first().waitFor();
    await inspect('application');

    // Unlike a page load, the scope selector keeps the traffic history that the overview has collected.
    await page.getByRole('banner').getByRole('combobox').first().selectOption('qingshen');
    await page.getByRole('cell', { name: text.share }).waitFor();
    await inspect('tenant');

    await page.getByRole('banner').getByRole('combobox').first().selectOption('');
    await heading(text.healthy).waitFor();
    await button(text.lose).click({ trial: true });
    await page.mouse.move(0, 0);
    await page.getByRole('group', { name: /p99/i }).locator('strong', { hasText: /\d/ }).waitFor();
    await inspect('home');
  },

  async 'loses a data center while the customer pays'() {
    const { still, timeLapse } = isRecording ? await film(page, join(dir, 'frames')) : NO_FILM;
    await still(1_500);
    await button(text.lose).click();
    assert(await page.getByRole('radio', { name: DC }).isChecked());
    await checkText('confirmation');
    await still(2_000);
    await page.getByRole('button', { name: text.confirm }).click();

    await panel.waitFor();
    await timeLapse(async () => {
      assert(await payDuringOutage());
      await checkText('drill');
      await panel.getByText(text.verified).waitFor(DRILL_TIMEOUT);
    });
    await still(5_000);
  },

  async 'counts the payments, and keeps the result across a reload'() {
    await page.reload();
    await panel.getByText(text.verified).waitFor();
    await panel.getByText(text.succeeded, { exact: true }).waitFor();
    await panel.getByText(text.promoted).waitFor();
    const acknowledged = await figure(text.acknowledged);
    assert(Number(acknowledged) > 100, acknowledged);
    assert.equal(await figure(text.lost), '0');
    assert(Number(await figure(text.held)) > 0);
    assert.match(await figure(text.pause), /^\d/);
    await checkPage('result');

    await link(text.report).click();
    await page.getByText(new RegExp(`\\b${acknowledged} (acknowledged writes|次，丢失 0)`)).waitFor();
    await navigate(text.overview);
    await panel.getByRole('button', { name: text.close }).click();
    await panel.waitFor({ state: 'detached' });
  },

  async 'has booked the payment once'() {
    const payments = (await mobile.statement(phone)).filter((entry) => entry.text.includes(text.note));
    assert.deepEqual(payments.map(({ amount }) => amount), ['-12.50']);
    assert.equal(toMinorUnits(await mobile.balance(phone)), toMinorUnits(balanceBefore) - 1250n);
  },

  async 'loses the main region, and no payment'() {
    await button(text.loseRegion).click(DRILL_TIMEOUT);
    await page.getByRole('radio', { name: 'chengdu' }).check();
    await checkText('region-confirmation');
    await page.getByRole('button', { name: text.confirm }).click();

    await panel.getByText(text.verified).waitFor(DRILL_TIMEOUT);
    await panel.getByText(text.succeeded, { exact: true }).waitFor();
    assert(Number(await figure(text.acknowledged)) > 100);
    assert.equal(await figure(text.lost), '0');
    await checkPage('region-result');
    await panel.getByRole('button', { name: text.close }).click();
  },

  async 'follows a running drill across a reload, and offers no second one'() {
    await button(text.lose).click(DRILL_TIMEOUT);
    await page.getByRole('button', { name: text.confirm }).click();
    await panel.waitFor();
    await page.reload();
    await panel.waitFor();
    await page.getByText(text.running).filter({ visible: true }).waitFor();
    assert(await button(text.lose).isDisabled());
  },

  async 'does not show a cancelled drill as a success'() {
    await button(`${text.cancel}…`).click();
    await button(text.cancel).click();
    await panel.getByText(text.cancelled, { exact: true }).waitFor(DRILL_TIMEOUT);
    assert.equal(await panel.getByText(text.succeeded, { exact: true }).count(), 0);
    await inspect('cancelled');
  },
});
