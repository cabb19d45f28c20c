/** Browser test of the mobile bank's page, with a scripted service: what a customer sees when a payment does not simply succeed.
 * Usage: node browser/mobile.mjs SCREENSHOT_DIR */
import assert from 'node:assert/strict';
import { fileURLToPath } from 'node:url';
import { launch } from './support/browser.mjs';

const [dir] = process.argv.slice(2);
assert(dir, 'usage: node browser/mobile.mjs SCREENSHOT_DIR');

/** The test answers every request to this address inside the browser. */
const SITE = 'http://localhost';
const STATIC = fileURLToPath(new URL('../../examples/mobile/static/', import.meta.url));
const WANG = '000010000000000019';
const CHEN = '039960000000000031';
const HOLDERS = { [WANG]: '王建国', [CHEN]: '陈志强', ['1'.repeat(18)]: '李秀英' };
const LOAN = { currency: 'CNY', principal: '30000.00', instalments: 24, unpaid: 23 };
const CUSTOMER = {
  name: '李秀英',
  accounts: [{ account: '1'.repeat(18), currency: 'CNY', balance: '500.00', available: '300.00', payees: [{ account: WANG, name: '王建国', holder: '王建国' }] }],
  deposits: [],
  loans: [
    { ...LOAN, outstanding: '28800.00', overdue: { days: 9, amount: '1317.64' } },
    { ...LOAN, outstanding: '0.00', is_credit_line: true },
  ],
};
const POSTING = '0199f3a2-7c41-7d10-8b2e-5f6a9c0d1e23';
const ENTRY = { day: '2027-01-03', at: '2027-01-03T06:05:00Z', posting: POSTING, balance: '500.00' };
/** The pages of the statement, by their cursor. */
const STATEMENT = {
  '': { entries: [{ ...ENTRY, kind: 'transfer', text: '贷款发放', amount: '400.00', counterparty: { account: CHEN, name: '陈志强' } }], next_before: 2 },
  2: { entries: [{ ...ENTRY, kind: 'deposit', text: '', amount: '100.00' }], next_before: null },
};

const { page, checkPage, runSteps } = await launch(SITE, dir);
let isSignedIn = true;
let losesResponse = false;
/** The problem with which the bank refuses a transfer. */
let problem;
let outcome = { state: 'in_transit' };
/** The idempotency keys of the transfers that have reached the bank. */
let keys = [];

await page.route('**/mobile/**', (route, request) => {
  const { pathname, searchParams } = new URL(request.url());
  const answer = (status, json) => route.fulfill({ status, json });
  if (!pathname.includes('/api/')) return route.fulfill({ path: STATIC + (pathname.split('/').pop() || 'index.html') });
  if (!isSignedIn) return answer(401, { code: 'token.required' });
  if (pathname.endsWith('/customer')) return answer(200, CUSTOMER);
  if (pathname.endsWith('/statement')) return answer(200, STATEMENT[searchParams.get('before') ?? '']);
  if (pathname.endsWith('/payee')) {
    const { account, name } = Object.fromEntries(searchParams);
    if (name && name !== HOLDERS[account]) return answer(422, { code: 'account.name_mismatch' });
    return answer(200, { account, masked_name: `${HOLDERS[account][0]}**` });
  }
  if (request.method() === 'GET') return answer(200, outcome);

  if (problem) return answer(422, problem);

  keys.push(request.headers()['idempotency-key']);
  if (!losesResponse) return answer(202, { posting: 'p', state: 'in_transit' });
  losesResponse = isSignedIn = false;
  return route.abort();
});

const shows = (selector, text) => page.locator(`${selector}:visible`, { hasText: text }).waitFor();

async function signIn() {
  isSignedIn = true;
  await page.goto('/mobile/');
  await page.locator('body[aria-busy=false]').waitFor();
}

async function enterTransfer(to = WANG, amount = '12.50') {
  keys = [];
  await page.locator('nav a[href="#transfer"]').click();
  await page.locator('#payees button').click();
  await page.locator('input[name=to]').fill(to);
  await page.locator('input[name=amount]').fill(amount);
  await page.locator('#next').click();
}

await runSteps({
  async 'shows what is overdue, drawn and available'() {
    await signIn();
    await shows('#loans li', '¥1,317.64 overdue');
    await shows('#loans li', 'Credit line of ¥30,000.00');
    await shows('#available', '¥300.00');
  },

  async 'shows the own account number, and the statement back to the opening'() {
    await shows('#account', '1111 1111 1111 1111 11');
    await page.locator('nav a[href="#statement"]').click();
    await page.locator('body[aria-busy=false]').waitFor();
    await shows('#entries li', new RegExp(`^Transfer received.*From 陈志强 0399 6000 0000 0000 31Note: 贷款发放.*Jan 2027.*:05:00.*${POSTING}`));
    await page.locator('#earlier').click();
    await shows('#entries li', /^Cash deposit/);
    await shows('#first-entry', 'since the account was opened');
    await checkPage('mobile-statement');
  },

  async 'reads an amount as a customer types it'() {
    const cases = [
      ['12,50', '#message', 'Enter an amount above zero'],
      ['0.005', '#message', 'at most 2 decimal places'],
      ['0', '#message', 'Enter an amount above zero'],
      [' ￥１，２５０。５ 元', '#paying', '¥1,250.50'],
    ];
    for (const [typed, selector, expected] of cases) {
      await enterTransfer(WANG, typed);
      await shows(selector, expected);
    }
    await page.locator('#cancel').click();
  },

  async 'explains a refusal in the language of the customer'() {
    await page.locator('#language').click();
    for (const [code, expected] of [['account.limit_exceeded', /^金额超出账户限额。[^a-z]*$/], ['routing.key_invalid', /^账号有误/], ['posting.torn', /代码 posting\.torn。$/]]) {
      problem = { code, detail: 'an integer from 1 to 10^15 minor units' };
      await enterTransfer();
      await page.locator('#send').click();
      await shows('#message', expected);
    }
    await checkPage('mobile-refusal-zh');
    await page.locator('nav a[href="#statement"]').click();
    await shows('#entries li', /^转账收入.*附言：贷款发放/);
    await checkPage('mobile-statement-zh');

    problem = undefined;
    await page.locator('#language').click();
  },

  async 'refuses the paying account as the payee, before the confirmation'() {
    await enterTransfer('1'.repeat(18));
    await shows('#message', 'held under another name');
    await page.locator('input[name=name]').fill('');
    await page.locator('#next').click();
    await shows('#message', 'cannot pay into the account from which you pay');
  },

  async 'refuses the name of a saved payee with another number'() {
    await enterTransfer(CHEN);
    await shows('#message', 'held under another name');

    await page.locator('input[name=name]').fill('');
    await page.locator('#next').click();
    await shows('#confirmation', /陈\*\*.*0399 6000 0000 0000 31/);
    assert.deepEqual(keys, []);
  },

  async 'says processing until the outcome is known, also after a reload'() {
    await page.locator('#send').click();
    await shows('#receipt', /….*Processing.*陈\*\*, account 0399 6000 0000 0000 31/s);
    await page.reload();
    await shows('#receipt', 'Processing');

    outcome = { state: 'reversed', reason: 'account.not_found' };
    await shows('#receipt', /✕.*money is back.*no such account/s);
    assert.equal(keys.length, 1);
  },

  async 'forgets a transfer that was refused after a sign-out'() {
    await enterTransfer();
    await shows('#confirmation', '王**');
    isSignedIn = false;
    await page.locator('#send').click();
    await shows('#message', 'was not sent');

    await signIn();
    await page.locator('nav a[href="#transfer"]').click();
    await shows('#transfer', 'Next');
    assert.deepEqual(keys, []);
  },

  async 'asks before it repeats a transfer whose outcome is unknown'() {
    await enterTransfer();
    losesResponse = true;
    await page.locator('#send').click();
    await shows('#message', 'Sign in again');

    await signIn();
    await shows('#warning', 'may already be booked');
    assert.equal(keys.length, 1);

    outcome = { state: 'completed' };
    await page.locator('#send').click();
    await shows('#receipt', /✓.*has received/s);
    assert.deepEqual(keys, [keys[0], keys[0]]);
  },
});
