/** Measures the transfer size and latency of a cold page load. Tests check the size; run this on an idle machine for the latency. */
import assert from 'node:assert/strict';
import { tmpdir } from 'node:os';
import { join } from 'node:path';
import { fileURLToPath } from 'node:url';
import { launch } from './support/browser.mjs';
import { actions } from './support/actions.mjs';

const BYTES_MAX = 300_000;
const VISIBLE_MS_MAX = 1_000;
const RUNS = 9;
const POLLED = /\/api\/v[12]\//;

/** Loads `/` with the session of `context` until the heading `title` appears. */
export async function coldLoad(context, title) {
  // A new context has an empty cache.
  const fresh = await context.browser().newContext({ baseURL: context.pages()[0].url(), storageState: await context.storageState() });
  const page = await fresh.newPage();
  // Polled data arrives at its own pace and the first paint needs none of it, so a slow machine must not count more of it.
  await page.route(POLLED, () => {});
  await page.goto('/');
  await page.getByRole('heading', { name: title }).first().waitFor();
  const { files, visibleMs } = await page.evaluate(() => ({
    visibleMs: performance.now(),
    files: ['navigation', 'resource']
      .flatMap((type) => performance.getEntriesByType(type))
      .map(({ name, transferSize }) => ({ name, transferSize })),
  }));
  const name = await page.title();
  await fresh.close();
  const sizes = new Map(files.map(({ name, transferSize }) => [name, transferSize]).reverse());
  const bytes = [...sizes.values()].reduce((sum, size) => sum + size, 0);
  console.error(`  ${name}: ${Math.round(bytes / 1_000)} kB in ${files.length} responses, visible after ${Math.round(visibleMs)} ms`);
  assert(bytes > 0 && bytes < BYTES_MAX, `${bytes} bytes: ${JSON.stringify(files)}`);
  return { files: files.map(({ name }) => new URL(name).pathname), visibleMs };
}

async function measure(url, user, password) {
  const { browser, page } = await launch(url, join(tmpdir(), 'dujiang-page-load'));
  try {
    const median = async () => {
      const all = [];
      for (let run = 0; run < RUNS; run++) all.push((await coldLoad(page.context(), /./)).visibleMs);
      return all.sort((a, b) => a - b)[(RUNS - 1) / 2];
    };
    await page.goto('/');
    const signIn = await median();
    await actions(page).signIn(user, password);
    await page.getByRole('navigation').waitFor();
    const overview = await median();
    console.log(`sign-in after ${Math.round(signIn)} ms, overview after ${Math.round(overview)} ms: medians of ${RUNS}`);
    assert(Math.max(signIn, overview) < VISIBLE_MS_MAX, `more than ${VISIBLE_MS_MAX} ms`);
  } finally {
    await browser.close();
  }
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const [url, user, password] = process.argv.slice(2);
  assert(password, 'usage: node browser/page-load.mjs URL NAME PASSWORD');
  await measure(url, user, password);
}
