/** Launches Chromium, takes screenshots, and checks pages for errors, overflow, accessibility violations and untranslated text. */
import assert from 'node:assert/strict';
import { mkdir, readFile, rm } from 'node:fs/promises';
import { createRequire } from 'node:module';
import { join } from 'node:path';
import { chromium } from 'playwright-core';
import { englishSentences } from './english.mjs';

/** Generous, because tests may share the CPU with a whole platform. */
const TIMEOUT_MS = 60_000;

const FAILURE_SCREENSHOT = 'failure.png';

/** The headless shell renders pages as the whole browser does, with half of its CPU time. */
const CHROMIUM = process.env.CHROMIUM ?? '/usr/bin/chromium-headless-shell';

/** Disables Chromium's own network traffic. */
const CHROMIUM_FLAGS = [
  '--disable-background-networking',
  '--disable-component-update',
  '--disable-sync',
  '--disable-quic',
  '--no-first-run',
];

const VIEWS = {
  light: { colorScheme: 'light', width: 1280, height: 800 },
  dark: { colorScheme: 'dark', width: 1280, height: 800 },
  phone: { colorScheme: 'light', width: 390, height: 844 },
};

/** The views in which pages are checked, such as `light,phone`. Each costs a screenshot and an axe run per page. */
const selectedViews = process.env.CONSOLE_VIEWS?.split(',') ?? Object.keys(VIEWS);

const axe = await readFile(createRequire(import.meta.url).resolve('axe-core/axe.min.js'), 'utf8');

const LOCALES = { en: 'en-GB', zh: 'zh-CN' };

/** Serves a build of the console instead of the embedded one, so that a change needs no Rust build. */
function serveBuild(context, url, dist) {
  const isConsole = ({ origin, pathname }) => origin === new URL(url).origin && !/^\/(v1|api)\//.test(pathname);
  return context.route(isConsole, (route, request) =>
    route.fulfill({ path: join(dist, request.isNavigationRequest() ? 'index.html' : new URL(request.url()).pathname) }),
  );
}

/** The page may send requests only to `url` and to `otherOrigins`. */
export async function launch(url, dir, { language = 'en', otherOrigins = [] } = {}) {
  await mkdir(dir, { recursive: true });
  await rm(join(dir, FAILURE_SCREENSHOT), { force: true });
  const browser = await chromium.launch({ executablePath: CHROMIUM, args: CHROMIUM_FLAGS });
  const context = await browser.newContext({ baseURL: url, viewport: VIEWS.light, locale: LOCALES[language], timezoneId: 'Asia/Shanghai', reducedMotion: 'reduce' });
  context.setDefaultTimeout(TIMEOUT_MS);
  if (process.env.CONSOLE_DIST) await serveBuild(context, url, process.env.CONSOLE_DIST);
  const page = await context.newPage();
  /** Failed requests are excluded, because the tests provoke them. */
  const problems = [];
  page.on('pageerror', (error) => problems.push(String(error)));
  page.on('console', (message) => {
    if (message.type() === 'error' && !message.text().startsWith('Failed to load resource')) problems.push(message.text());
  });
  page.on('request', (request) => {
    if (!['data:', 'blob:', url, ...otherOrigins].some((start) => request.url().startsWith(start))) problems.push(`external request to ${request.url()}`);
  });
  const screenshotFailure = () => page.screenshot({ path: join(dir, FAILURE_SCREENSHOT), fullPage: true });

  /** Runs named steps in order and closes the browser. */
  async function runSteps(steps) {
    try {
      for (const [name, step] of Object.entries(steps)) {
        console.error(`${process.uptime().toFixed().padStart(4)} s  ${name}`);
        await step();
      }
      assert.deepEqual(problems, []);
    } catch (error) {
      await screenshotFailure().catch(() => {});
      console.error(problems, await page.locator('dialog footer, [role=alert]').allTextContents().catch(() => []));
      throw error;
    } finally {
      await browser.close();
    }
  }

  /** Much cheaper than `checkPage`, which includes it. */
  async function checkText(name) {
    if ((await page.locator('html').getAttribute('lang')) !== 'zh') return;
    for (const sentence of await englishSentences(page)) {
      const problem = `${name} is not translated: ${sentence}`;
      // `make test` sets the variable, because a missing translation fails only a release.
      if (process.env.DUJIANG_ALLOW_UNTRANSLATED) console.error(problem);
      else problems.push(problem);
    }
  }

  async function checkPage(name) {
    await checkText(name);
    await checkViews(page, dir, name, problems);
  }

  return { browser, page, problems, checkPage, checkText, screenshotFailure, runSteps };
}

/** The visible elements that overflow horizontally. */
const overflowing = (selector) =>
  [...document.querySelectorAll(selector)]
    .filter((element) => element.checkVisibility() && element.scrollWidth > element.clientWidth + 1)
    .map((element) => element.ariaLabel ?? element.localName);

/** Checks the current page in each selected view. */
async function checkViews(page, dir, name, problems) {
  if (!(await page.evaluate(() => 'axe' in window))) await page.evaluate(`${axe}; undefined`);
  for (const view of selectedViews) {
    const { colorScheme, width, height } = VIEWS[view];
    await page.emulateMedia({ colorScheme });
    await page.setViewportSize({ width, height });
    await page.screenshot({ path: join(dir, `${name}-${view}.png`), fullPage: true });
    // On a phone, tables may scroll, except on the overview.
    const selector = view === 'phone' && new URL(page.url()).pathname !== '/' ? 'html' : 'html, .scroll';
    for (const wide of await page.evaluate(overflowing, selector)) problems.push(`${name} (${view}) is too wide: ${wide}`);
    const violations = await page.evaluate(() => window.axe.run({ resultTypes: ['violations'] }).then((all) => all.violations));
    for (const { id, impact, nodes } of violations) {
      if (impact !== 'serious' && impact !== 'critical') continue;
      problems.push(`${name} (${view}) ${id}: ${nodes.map((node) => node.html).join(' ')}`);
    }
  }
  await page.emulateMedia({ colorScheme: 'light' });
  await page.setViewportSize(VIEWS.light);
}
