/** Common locators and user actions. */
import assert from 'node:assert/strict';

export function actions(page) {
  const button = (name) => page.getByRole('button', { name, exact: true });
  const heading = (name) => page.getByRole('heading', { name });
  const link = (name) => page.getByRole('link', { name, exact: true });
  const navigate = (name) => page.getByRole('navigation').getByRole('link', { name, exact: true }).click();
  const passwordOf = (user) => `a password only ${[...user].reverse().join('')} knows`;

  async function signIn(user, password) {
    await page.getByLabel('Username').fill(user);
    await page.getByLabel('Password').fill(password);
    await button('Sign in').click();
  }

  async function setPassword(user) {
    await heading('Set a password').waitFor();
    await page.getByLabel('New password').fill(passwordOf(user));
    await page.getByLabel('Confirm password').fill(passwordOf(user));
    await button('Set password').click();
    await page.getByRole('navigation').waitFor();
  }

  async function signOut(user) {
    await button(user).click();
    await button('Sign out').click();
    await heading('Sign in').waitFor();
  }

  /** Returns the new user's one-time password, or the requester's share of it. */
  async function createUser(name, role) {
    await button('Create user…').click();
    await page.getByLabel('Username', { exact: true }).fill(name);
    await page.getByRole('checkbox', { name: new RegExp(`^${role}`) }).check();
    await button('Save').click();
    const password = await page.getByRole('dialog').locator('code').textContent();
    await button('Close').click();
    return password;
  }

  /** Stores a resource through the API, as the signed-in user. */
  async function put(path, spec) {
    const send = async ({ path, spec }) => {
      const { csrf } = await (await fetch('/v1/session')).json();
      const headers = { 'content-type': 'application/json', 'x-csrf-token': csrf };
      const response = await fetch(`/v1/${path}`, { method: 'PUT', headers, body: JSON.stringify({ spec }) });
      return [response.status, await response.text()];
    };
    const [status, body] = await page.evaluate(send, { path, spec });
    assert([200, 201].includes(status), body);
  }

  return { button, link, heading, navigate, put, passwordOf, signIn, setPassword, signOut, createUser };
}
