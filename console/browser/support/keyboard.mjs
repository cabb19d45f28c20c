/** Operates the console with only the keyboard. */
import assert from 'node:assert/strict';

const MAX_TABS = 200;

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

  /** Replaces the text of a field. */
  async function type(target, text) {
    await tabTo(target);
    await page.keyboard.press('Control+a');
    await page.keyboard.insertText(text);
  }

  /** Selects an option with the arrow keys. */
  async function choose(target, label) {
    await tabTo(target);
    await target.getByRole('option', { name: label, exact: true }).waitFor({ state: 'attached' });
    await page.keyboard.press('Home');
    const selected = () => target.evaluate((select) => select.selectedOptions[0]?.text);
    for (let step = 0; step < MAX_TABS && (await selected()) !== label; step++) await page.keyboard.press('ArrowDown');
    assert.equal(await selected(), label);
  }

  return { tabTo, press, type, choose };
}
