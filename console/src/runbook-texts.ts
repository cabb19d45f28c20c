/** The texts of the alert runbooks. They are bundled at build time, into a file that `loadRunbooks` fetches. */

const byName = (files: Record<string, string>) =>
  new Map(Object.entries(files).map(([path, html]) => [path.replace(/^.*\/(.+)\.md$/, '$1'), html]));

/** Trusted HTML by language and alert name. */
export const runbooks = {
  en: byName(import.meta.glob<string>('../../docs/runbooks/*.md', { eager: true, import: 'default' })),
  zh: byName(import.meta.glob<string>('../../docs/runbooks/zh/*.md', { eager: true, import: 'default' })),
};
