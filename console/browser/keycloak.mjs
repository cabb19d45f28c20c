/** A tenant's member signs in and out through the tenant's Keycloak. Usage: node keycloak.mjs URL KEYCLOAK_URL PASSWORD DIR */
import assert from 'node:assert/strict';
import { actions } from './support/actions.mjs';
import { launch } from './support/browser.mjs';

const [url, keycloak, password, dir] = process.argv.slice(2);
const { page, checkPage, runSteps } = await launch(url, dir, { language: 'zh', otherOrigins: [keycloak] });
const { button, heading, signOut } = actions(page, 'zh');

async function signInAtKeycloak(user) {
  await page.context().clearCookies();
  await page.goto('/');
  await page.getByLabel('用户名').fill(`${user}@emei`);
  await button('通过 127.0.0.1 登录').waitFor();
  await checkPage('keycloak-sign-in');
  await button('通过 127.0.0.1 登录').click();

  await page.locator('#username').fill(user);
  await page.locator('#password').fill(password);
  await page.keyboard.press('Enter');
}

await runSteps({
  async 'admits a member, and keeps the code out of the address'() {
    await signInAtKeycloak('qian');
    await heading('emei').waitFor();
    assert.equal(page.url(), `${url}/`);
    await page.reload();
    await signOut('qian@emei');
  },

  async 'refuses a person whom Keycloak knows, but who is no member'() {
    await signInAtKeycloak('li');
    await page.getByRole('alert').getByText('该账号无权访问本平台').waitFor();
    await checkPage('keycloak-refused');
  },
});
