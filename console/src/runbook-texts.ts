/** The texts of the alert runbooks. They are bundled at build time, into a file that `loadRunbooks` fetches. */

/** A compiled page: the name and the HTML of each of its runbooks. */
type Page = [name: string, html: string][];

const byName = (pages: Record<string, Page>) => new Map(Object.values(pages).flat());

/** Trusted HTML by language and alert name. */
export const runbooks = {
  en: byName(import.meta.glob<Page>(['../../docs/runbooks/*.md', '!**/*.zh.md'], { eager: true, import: 'default' })),
  zh: byName(import.meta.glob<Page>('../../docs/runbooks/*.zh.md', { eager: true, import: 'default' })),
};
