/** Checks the rendering cost of lists with a thousand units. */
import assert from 'node:assert/strict';

const UNITS = 1_000;
const SECONDS = 5;
/** Every row changes each second, so rendering all rows would cause more DOM mutations than there are units. */
const ROWS_MAX = 100;

/** Runs in the page: rewrites status events to contain `count` constantly changing units. */
function inflateStatus(count) {
  // Makes the page open its own EventSource, which this script can intercept.
  delete globalThis.SharedWorker;
  const listen = EventSource.prototype.addEventListener;
  const inflate = (status) => {
    const views = Object.values(status.units);
    const names = Array.from({ length: count }, (_, n) => `unit-${String(n + 1).padStart(4, '0')}`);
    const of = (n) => views[n % views.length];
    const touch = ([dc, replica]) => [dc, { ...replica, report: { ...replica.report, position: { timeline: 1, flushed: status.at } } }];
    const wrap = ({ unit, replicas, ...view }, name) => ({
      ...view,
      unit: { ...unit, metadata: { ...unit.metadata, name, id: name }, status: { ...unit.status, epoch: Math.floor(Date.parse(status.at) / 1_000) } },
      replicas: Object.fromEntries(Object.entries(replicas).map(touch)),
    });
    status.units = Object.fromEntries(names.map((name, n) => [name, wrap(of(n), name)]));
    for (const { report } of Object.values(status.gateways)) {
      if (report?.requests) report.requests = Object.fromEntries(names.map((name, n) => [name, report.requests[of(n).unit.metadata.name]]));
    }
    return status;
  };
  EventSource.prototype.addEventListener = function (name, listener) {
    const wrap = (event) => listener({ data: JSON.stringify(inflate(JSON.parse(event.data))) });
    return listen.call(this, name, name === 'status' ? wrap : listener);
  };
}

/** Runs in the page: counts DOM mutations. */
async function countMutations(seconds) {
  let mutations = 0;
  const observer = new MutationObserver((all) => (mutations += all.length));
  observer.observe(document.body, { subtree: true, childList: true, characterData: true, attributes: true });
  await new Promise((done) => setTimeout(done, seconds * 1_000));
  observer.disconnect();
  return mutations;
}

export async function checkLargeCluster(context) {
  const page = await context.newPage();
  await page.addInitScript(inflateStatus, UNITS);
  const browser = await context.newCDPSession(page);
  // CPU time is independent of the machine's load.
  await browser.send('Performance.enable', { timeDomain: 'threadTicks' });
  const cpuSeconds = async () => (await browser.send('Performance.getMetrics')).metrics.find(({ name }) => name === 'TaskDuration').value;
  for (const [path, rows] of [
    ['/units', UNITS],
    ['/databases', 3 * UNITS],
  ]) {
    await page.goto(path);
    const table = page.locator(`table[aria-rowcount="${rows + 1}"]`);
    await table.waitFor();
    const before = await cpuSeconds();
    const mutations = await page.evaluate(countMutations, SECONDS);
    const [perSecond, cpuMs] = [mutations, ((await cpuSeconds()) - before) * 1_000].map((all) => Math.round(all / SECONDS));
    const rendered = await table.getByRole('row').count();
    console.error(`  ${path}: of ${rows} rows ${rendered} are rendered, ${perSecond} mutations and ${cpuMs} ms of CPU time per second`);
    assert(rendered <= ROWS_MAX, `${rendered} rows are rendered`);
    assert(mutations > 0 && perSecond < UNITS, `${perSecond} mutations per second`);
  }
  await page.goto('/units');
  const row = (name) => page.getByRole('row', { name: new RegExp(`^${name}`) });
  await row('unit-0001').waitFor();
  await page.evaluate(() => scrollTo(0, document.body.scrollHeight));
  await row('unit-1000').waitFor();
  assert.equal(await row('unit-0001').count(), 0);
  await page.getByRole('searchbox').fill('unit-0777');
  await row('unit-0777').waitFor();
  await page.close();
}
