/** Language selection and localized formatting. */
import type { Operation, ReportSpec } from '../api/generated';
import { sharedApplication } from '../model/billing';
import { formatBytes, formatCompact, formatNumber, withLocalTimes } from '../model/format';
import type { Panel } from '../model/panels';
import { BUILT_IN, isWithin, messageWithNames, withNames } from '../model/scope';
import { type Messages, en } from './en';
import { zh } from './zh';

const catalogs = { en, zh } satisfies Record<string, Messages>;

type Language = keyof typeof catalogs;

const KEY = 'dujiang.language';

function initial(): Language {
  const stored = localStorage.getItem(KEY);
  if (stored !== null && stored in catalogs) return stored as Language;
  return navigator.language.startsWith('zh') ? 'zh' : 'en';
}

let current = $state<Language>(initial());

/** The translations of the server's messages. They are large, so they are loaded only for Chinese. */
export const serverCatalog = $state({ isLoading: false, translate: (text: string) => text });

async function loadServerCatalog() {
  if (current === 'en') return;
  serverCatalog.isLoading = true;
  // If the server is unreachable, its messages stay in English.
  const loaded = await import('./zh/server').catch(() => null);
  if (loaded) serverCatalog.translate = loaded.translateText;
  serverCatalog.isLoading = false;
}

void loadServerCatalog();

export const language = {
  get current() {
    return current;
  },
  set current(next: Language) {
    current = next;
    localStorage.setItem(KEY, next);
    void loadServerCatalog();
  },
};

/** The messages of the selected language. */
export function t(): Messages {
  return catalogs[current];
}

/**
 * Translates an error, event, condition, alert, summary or field description, and shows its ids as names and its
 * times as local times. Never pass it text that a user wrote.
 */
export function serverText(text: string | null | undefined): string {
  return withLocalTimes(messageWithNames(current === 'en' ? (text ?? '') : serverCatalog.translate(text ?? '')));
}

/** Translates a server-defined name, or else converts it to sentence case. */
export function translate(labels: Record<string, string>, name: string): string {
  const key = name.toLowerCase().replaceAll(' ', '_');
  return Object.hasOwn(labels, key) ? labels[key]! : name.replace(/[_-]/g, ' ').replace(/^./, (first) => first.toUpperCase());
}

/** The name of a kind within a sentence: `freeze window` for `FreezeWindow`. */
export function kindLabel(kind: string): string {
  const labels: Record<string, string> = t().resources.kinds;
  return labels[kind.toLowerCase()] ?? kind.replace(/(?<=[a-z])(?=[A-Z])/g, ' ').toLowerCase();
}

/** The label of the top-level field in a path such as `spec.env.NAME`. An English reader needs only the path. */
export function fieldLabel(path: string): string {
  const name = /^(?:spec|params|metadata)\.(\w+)/.exec(path)?.[1];
  return name && current !== 'en' ? translate(t().fields, name) : '';
}

/** Selects the current language of a text that an application provides. */
export const localize = (text: ReportSpec['title']) => (typeof text === 'string' ? text : text[current]);

/** Names the scope as well, because an approver must know which of several namesakes is meant. */
export function operationTitle({ metadata: { scope = '' }, spec }: Operation): string {
  const title = withNames(t().operations.describe(spec) ?? `${translate(t().workflows, spec.type)} ${spec.target?.name ?? ''}`);
  return isWithin(BUILT_IN, scope) ? title : `${title} (${scope})`;
}

/** Names what a cost was incurred for: an environment, or the payer's share of an application. */
export function costLabel(costScope: string): string {
  const application = sharedApplication(costScope);
  return application ? t().billing.share(withNames(application)) : costScope;
}

export const formatRate = (rate: number | undefined) => (rate === undefined ? '–' : t().perSecond(formatNumber(rate)));

export function formatMetric(value: number | null | undefined, unit: Panel['unit']): string {
  if (value == null) return '–';
  if (unit === 'seconds') return value < 1 ? `${formatNumber(value * 1_000)} ms` : t().duration(value * 1_000);
  // A small error ratio must not be rounded to zero.
  if (unit === 'ratio' && value < 0.1) return `${Number((value * 100).toPrecision(2))}%`;
  return unit === 'bytes' ? formatBytes(value) : unit === 'ratio' ? `${Math.round(value * 100)}%` : formatCompact(value);
}
