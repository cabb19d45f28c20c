/** Browser test of user management, four-eyes approval, TOTP and access tokens, against an API server. */
import assert from 'node:assert/strict';
import { createHmac } from 'node:crypto';
import { launch } from './support/browser.mjs';
import { actions } from './support/actions.mjs';

const [url, administrator, secret, dir] = process.argv.slice(2);
assert(dir, 'usage: node browser/users.mjs URL ADMINISTRATOR ONE-TIME-PASSWORD SCREENSHOT_DIR');

const { page, checkPage, runSteps } = await launch(url, dir);
const { button, heading, navigate, passwordOf, signIn, setPassword, signOut, createUser } = actions(page);
/** The approval queue's entry for a user. */
const queued = (name) => page.getByRole('listitem').filter({ hasText: `Create user ${name}` });
const PERIOD_MS = 30_000;
const secrets = {};

/** Computes a TOTP code (RFC 6238). */
function totp(secret, period) {
  const bits = [...secret].map((c) => 'ABCDEFGHIJKLMNOPQRSTUVWXYZ234567'.indexOf(c).toString(2).padStart(5, '0')).join('');
  const key = Buffer.from(bits.match(/.{8}/g).map((byte) => parseInt(byte, 2)));
  const counter = Buffer.alloc(8);
  counter.writeBigUInt64BE(BigInt(period));
  const hash = createHmac('sha1', key).update(counter).digest();
  const number = hash.readUInt32BE(hash[19] & 15) & 0x7fffffff;
  return String(number % 1_000_000).padStart(6, '0');
}

const steps = {
  async 'creates the first approver without approval'() {
    await page.goto('/');
    await signIn(administrator, secret);
    await setPassword(administrator);
    await navigate('Users');
    secrets.li = await createUser('li', 'Approver');
    await signOut(administrator);
  },

  async 'enrolls an authenticator'() {
    await signIn('li', secrets.li);
    await setPassword('li');
    await button('li').click();
    await button('Two-factor authentication').click();
    await page.getByRole('img', { name: 'QR code' }).waitFor();
    await checkPage('second-factor');
    secrets.secret = await page.getByRole('dialog').locator('.setup code').textContent();
    secrets.period = Math.floor(Date.now() / PERIOD_MS);
    await page.getByLabel('Verification code').fill(totp(secrets.secret, secrets.period));
    await page.getByLabel('Password', { exact: true }).fill(passwordOf('li'));
    await button('Enable').click();
    await page.getByText('Your recovery codes:').waitFor();
    assert.equal(await page.getByRole('dialog').locator('code').count(), 10);
    await checkPage('recovery-codes');
    await button('Close').click();
    await signOut('li');
  },

  async 'requires approval for further users'() {
    await signIn(administrator, passwordOf(administrator));
    await navigate('Users');
    await page.getByRole('row', { name: /li.*2FA enabled/ }).waitFor();
    await createUser('zhao', 'Member');
    await createUser('qian', 'Auditor');
    secrets.first = await createUser('wang', 'Operator');
    assert.equal(await page.getByRole('row', { name: /wang/ }).count(), 0);
    await navigate('Operations');
    await queued('zhao').getByRole('button', { name: 'Withdraw…' }).click();
    await button('Withdraw').click();
    await page.getByRole('row', { name: /Create user zhao.*Cancelled/ }).waitFor();
    await page.getByText('Create user wang (Operator)').waitFor();
    assert(await queued('wang').getByRole('button', { name: 'Review…' }).isDisabled());
    await signOut(administrator);

    await signIn('li', passwordOf('li'));
    const code = page.getByLabel('Verification code');
    await code.waitFor();
    await checkPage('code');
    await code.fill(totp(secrets.secret, secrets.period + 1));
    await button('Sign in').click();
    await navigate('Operations');
    await queued('qian').getByRole('button', { name: 'Review…' }).click();
    await button('Reject…').click();
    await page.getByLabel('Reason').fill('No ticket');
    await button('Reject').click();
    await page.getByRole('row', { name: /Create user qian.*Rejected/ }).waitFor();
    await button('Review…').click();
    await page.getByRole('dialog').getByText('create user wang as operator').waitFor();
    await checkPage('approve-user');
    await button('Approve').click();
    secrets.second = await page.getByRole('dialog').locator('code').textContent();
    await checkPage('password-share');
    await button('Close').click();
    await page.getByRole('row', { name: /Create user wang \(Operator\).*Succeeded/ }).waitFor();
    await signOut('li');
  },

  async 'requires both password shares'() {
    await signIn('wang', secrets.first);
    await page.getByRole('alert').getByText('Incorrect username or password').waitFor();
    await signIn('wang', `${secrets.first}-${secrets.second}`);
    await setPassword('wang');
  },

  async 'creates and revokes an access token'() {
    await button('wang').click();
    await button('Access tokens').click();
    await page.getByLabel('Description').fill('reports');
    await button('Create token').click();
    const token = await page.getByRole('dialog').locator('code').textContent();
    await checkPage('tokens');
    const status = () =>
      page.evaluate(async (token) => {
        const headers = { authorization: `Bearer ${token}` };
        return (await fetch('/v1/status', { headers, credentials: 'omit' })).status;
      }, token);
    assert.equal(await status(), 200);
    await button('Revoke…').click();
    await heading('Revoke: reports').waitFor();
    await button('Revoke').click();
    await page.getByRole('dialog').getByText('No items.').waitFor();
    assert.equal(await status(), 401);
  },
};

await runSteps(steps);
