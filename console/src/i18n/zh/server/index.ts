/** Chinese translations of the server's messages, with one file for each crate or other source. */
import { type Catalog, translator } from '../../../model/translator';
import { zh } from '../index';
import { words } from '../names.json';

const files = import.meta.glob<Catalog>('./*.json', { eager: true, import: 'default' });

export const catalog: Catalog = Object.assign({}, ...Object.values(files));

/** A later table takes precedence. */
const tables = [zh.fields, zh.nav, zh.workflows, zh.steps, zh.rules, zh.events, zh.replicas, zh.roles, zh.values, zh.resources.kinds, words];
const terms = new Map<string, string>(tables.flatMap((table) => Object.entries(table)));

export const term = (word: string) => terms.get(word.toLowerCase().replaceAll(' ', '_')) ?? word;

export const translateText = translator(catalog, term);
