/** Chinese translations of the server's messages, with one file for each crate or other source. */
import { type Catalog, translator } from '../../../model/translator';
import { zh } from '..';

const files = import.meta.glob<Catalog>('./*.json', { eager: true, import: 'default' });

export const catalog: Catalog = Object.assign({}, ...Object.values(files));

const tables = [zh.fields, zh.nav, zh.workflows, zh.events, zh.replicas, zh.roles, zh.states, zh.values, zh.resources.kinds];
const terms = new Map<string, string>(tables.flatMap((table) => Object.entries(table)));

export const translateText = translator(catalog, (word) => terms.get(word.toLowerCase().replaceAll(' ', '_')) ?? word);
