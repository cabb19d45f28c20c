/** Alert runbooks, bundled at build time so that they are available during an outage. */
const files = import.meta.glob<string>('../../docs/runbooks/*.md', { eager: true, import: 'default' });

/** Trusted HTML by alert name. */
export const runbooks = new Map(Object.entries(files).map(([path, html]) => [path.replace(/^.*\/(.+)\.md$/, '$1'), html]));
