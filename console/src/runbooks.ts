/** Alert runbooks. Their texts are too large for the first page load, and so are fetched separately. */

/** The names of the alerts that have a runbook. Vite bundles no file when only the keys of a glob are used. */
export const runbookNames = new Set(
  Object.keys(import.meta.glob('../../docs/runbooks/*.md')).map((path) => path.replace(/^.*\/(.+)\.md$/, '$1')),
);

/** Fetches the runbooks' texts. The browser keeps them, so later calls succeed during an outage. */
export const loadRunbooks = () => import('./runbook-texts');
