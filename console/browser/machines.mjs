/** The life of a machine on a real Incus, in the console. Usage: node machines.mjs URL PASSWORD DIR */
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';

const [url, password, dir] = process.argv.slice(2);
const { page, checkPage, runSteps } = await launch(url, dir, { language: 'zh' });
const { button, link, navigate, signIn } = actions(page, 'zh');

const dialog = page.getByRole('dialog');
const hasState = (state) => page.locator('.page-header').getByText(state, { exact: true }).waitFor();

async function confirm(action, fill = async () => {}) {
  await button(`${action}…`).click();
  await fill();
  await dialog.locator('button.primary').click();
}

async function openMachine() {
  await navigate('云主机');
  await link('web').click();
}

async function expectOutput(command, output) {
  await confirm('执行命令', () => dialog.getByRole('textbox').fill(command));
  await dialog.getByText('退出码 0').waitFor();
  await dialog.locator('pre', { hasText: new RegExp(`\\n${output}\\s*$`) }).waitFor();
  await button('关闭').click();
}

await runSteps({
  async 'creates a machine, and runs a command in it'() {
    await page.goto('/');
    await signIn('chen', password);
    await confirm('创建云主机', () => dialog.getByLabel('名称', { exact: true }).fill('web'));
    await hasState('运行中');
    await expectOutput('echo old | tee /file', 'old');
    await checkPage('incus-machine');
  },

  async 'takes a snapshot, and then changes a file in the terminal'() {
    await confirm('创建快照', () => dialog.getByLabel('名称').fill('before'));
    await hasState('可用');
    await openMachine();

    await button('终端…').click();
    await dialog.getByText('已以 root 身份连接').waitFor();
    await page.keyboard.type('echo $((6 * 7))th | tee /file\n');
    await dialog.locator('.xterm-rows').getByText('42th').waitFor();
    await checkPage('incus-terminal');
    await button('关闭').click();
  },

  async 'returns to the snapshot'() {
    await confirm('关机');
    await hasState('已关机');
    await navigate('快照');
    await link('before').click();
    await confirm('回滚快照');
    await hasState('成功');

    await openMachine();
    await confirm('开机');
    await hasState('运行中');
    await expectOutput('cat /file', 'old');
  },

  async 'shows the cost with its quantities, and who changed the machine'() {
    await link('变更历史').click();
    await page.getByRole('row', { name: /chen.*创建或变更/ }).nth(2).waitFor();
    await checkPage('incus-history');
    await navigate('概览');
    await page.getByRole('row', { name: /^emei\/web\/dev CPU first [\d.]+ 核·小时 0.12/ }).waitFor();
  },
});
