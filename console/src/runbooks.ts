/** Alert runbooks. Their texts are too large for the first page load, and so are fetched separately. */

const pages = import.meta.glob<string[]>(['../../docs/runbooks/*.md', '!**/*.zh.md'], { eager: true, import: 'default', query: '?names' });

/** The names of the alerts that have a runbook. With the query `names`, a page compiles to its names without their texts. */
export const runbookNames = new Set(Object.values(pages).flat());

/** Fetches the runbooks' texts. The browser keeps them, so later calls succeed during an outage. */
export const loadRunbooks = () => import('./runbook-texts');
