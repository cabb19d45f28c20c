/** Operates the console with only the Tab and Enter keys. */
import assert from 'node:assert/strict';

const MAX_TABS = 80;

export function keyboard(page) {
  /** Tabs to the element and checks that its focus indicator is visible. */
  async function tabTo(target) {
    await target.waitFor();
    for (let step = 0; step < MAX_TABS; step++) {
      const focused = await target.evaluate((element) => element === document.activeElement);
      if (focused) {
        const outline = await target.evaluate((element) => getComputedStyle(element).outlineStyle);
        assert.notEqual(outline, 'none', 'the focus indicator is invisible');
        return;
      }
      await page.keyboard.press('Tab');
    }
    assert.fail(`${target} is not reachable by keyboard`);
  }

  async function press(target) {
    await tabTo(target);
    await page.keyboard.press('Enter');
  }

  return { press };
}
