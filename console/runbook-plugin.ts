/** Compiles the pages in docs/runbooks for the console, which shows one runbook at a time. A runbook begins at `## AlertName`. */
import { readFileSync, readdirSync } from 'node:fs';
import { dirname, join, posix } from 'node:path';
import { Marked } from 'marked';
import type { Plugin } from 'vite';

/** Splits a page into its runbooks. The page's title and introduction belong to no runbook. */
function runbooksIn(page: string): { name: string; markdown: string }[] {
  const sections = page.split(/^(?=## )/m).slice(1);
  return sections.map((markdown) => ({ name: markdown.slice('## '.length, markdown.indexOf('\n')), markdown }));
}

/** The name of every runbook in a directory, by the anchor of its heading. */
function namesByAnchor(directory: string): Map<string, string> {
  const pages = readdirSync(directory).filter((file) => file.endsWith('.md'));
  const all = pages.flatMap((file) => runbooksIn(readFileSync(join(directory, file), 'utf8')));
  return new Map(all.map(({ name }) => [name.toLowerCase(), name]));
}

/** The anchor that the manual gives to a heading. */
function anchorOf(heading: string): string {
  const words = heading.toLowerCase().replaceAll(/<.*?>|[^\p{L}\p{N} -]/gu, '');
  return words.replaceAll(' ', '-');
}

/** Returns a converter from a runbook to HTML, in which the runbook's name is the title. */
function converter(names: Map<string, string>): Marked {
  return new Marked({
    renderer: {
      heading({ tokens, text, depth }) {
        return `<h${depth - 1} id="${anchorOf(text)}">${this.parser.parseInline(tokens)}</h${depth - 1}>\n`;
      },
      link({ tokens, href }) {
        const text = this.parser.parseInline(tokens);
        const [page = '', anchor = ''] = href.split('#');
        // The console has no other pages of the manual, so the reader gets the page's path instead of a dead link.
        if (page.includes('/')) return `${text} (<code>${posix.join('docs/runbooks', page)}</code>)`;

        const name = names.get(anchor);
        return `<a href="${name ? `/alerts/${name}` : href}">${text}</a>`;
      },
    },
  });
}

/** A page's default export lists its runbooks as pairs of name and HTML. With the query `names`, the export has only the names. */
export const runbooks: Plugin = {
  name: 'runbooks',
  enforce: 'pre',
  transform(page, id) {
    const [file = '', query] = id.split('?');
    if (!file.endsWith('.md')) return null;

    const sections = runbooksIn(page);
    if (new URLSearchParams(query).has('names')) return `export default ${JSON.stringify(sections.map(({ name }) => name))};`;

    const marked = converter(namesByAnchor(dirname(file)));
    return `export default ${JSON.stringify(sections.map(({ name, markdown }) => [name, marked.parse(markdown, { async: false })]))};`;
  },
};
