/**
 * Times a user's steps in the console: `node console.mjs URL ONE_TIME_PASSWORD DIRECTORY`.
 *
 * Each line of input is a JSON list of steps, such as `[["open", "/units"], ["see", "unit-1"]]`.
 * The response is one line, with the seconds from the start of the last step but one until the last step has ended.
 */
import { createInterface } from 'node:readline';
import { actions } from '../../console/browser/support/actions.mjs';
import { launch } from '../../console/browser/support/browser.mjs';

const USER = 'admin';
const OPERATION_MS_MAX = 600_000;

const [url, password, directory] = process.argv.slice(2);
const { page, runSteps } = await launch(url, directory);
const { button, signIn, setPassword } = actions(page);

/** Checks in every frame. Playwright's locators would look only twice a second. */
const waitForText = (selector, pattern, timeout) =>
  page.waitForFunction(([selector, pattern]) => new RegExp(pattern).test(document.querySelector(selector)?.innerText), [selector, pattern], { timeout });

const STEPS = {
  open: (path) => page.goto(path),
  click: (name) => button(name).click(),
  check: (label) => page.getByRole('dialog').getByLabel(label).check(),
  fill: (label, value) => page.getByLabel(label, { exact: true }).fill(value),
  select: (label, value) => page.getByLabel(label, { exact: true }).selectOption(value),
  see: (pattern) => waitForText('main', pattern),
  async succeed() {
    await waitForText('.page-header', 'Succeeded|Failed|Rolled back', OPERATION_MS_MAX);
    await waitForText('.page-header', 'Succeeded', 1_000);
  },
};

await runSteps({
  async 'the browser has started'() {
    await page.goto('/');
    await signIn(USER, password);
    await setPassword(USER);

    for await (const line of createInterface({ input: process.stdin })) {
      const starts = [];
      for (const [name, ...parameters] of JSON.parse(line)) {
        starts.push(performance.now());
        await STEPS[name](...parameters);
      }
      const seconds = (performance.now() - starts.at(-2)) / 1_000;
      // An open page would keep polling during the other measurements.
      await page.goto('about:blank');
      console.log(seconds);
    }
  },
});
