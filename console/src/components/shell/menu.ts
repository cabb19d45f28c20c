/** The pages that the user can open, for the sidebar and the search. Discovered kinds and application reports appear automatically. */
import { discovery } from '../../api/discovery.svelte';
import { live } from '../../api/live.svelte';
import { session } from '../../api/session.svelte';
import { localize, t, translate } from '../../i18n/index.svelte';
import { MENU, PAGES } from '../../model/navigation';
import { pathTo } from '../../model/routes';
import { administeredTenants } from '../../model/scope';

export interface MenuLink {
  name: string;
  href: string;
  label: string;
}

/** A tenant knows a unit as its application's database. The staff has a page of that name for the replicas. */
export const pageTitle = (name: string) => translate(t().nav, name === 'units' && session.isTenantUser ? 'databases' : name);

function isOffered(name: string): boolean {
  if (name === 'members' && administeredTenants(session.current?.roles ?? []).length === 0) return false;

  const { action, reads, staff } = PAGES[name] ?? { reads: name };
  return !(staff && session.isTenantUser) && (!action || session.can(action)) && (!reads || discovery.can('resources.read', reads));
}

const linksTo = (names: string[]): MenuLink[] =>
  names.filter(isOffered).map((name) => ({ name, href: name === 'overview' ? '/' : pathTo(name), label: pageTitle(name) }));

function reportLinks(): MenuLink[] {
  return Object.entries(live.applications).flatMap(([application, { spec }]) =>
    (spec.reports?.items ?? []).map(({ name, title }) => ({ name, href: pathTo('reports', application, name), label: localize(title) })),
  );
}

export function menuGroups(): { name: string; links: MenuLink[] }[] {
  const listed = Object.values(MENU).flat();
  const unlisted = discovery.kinds.map(({ plural }) => plural).filter((plural) => !listed.includes(plural));

  return [
    ...Object.entries(MENU).map(([name, pages]) => ({ name, links: linksTo(pages) })),
    { name: 'reports', links: session.can('reports.read') ? reportLinks() : [] },
    { name: 'other', links: linksTo(unlisted) },
  ].filter(({ links }) => links.length > 0);
}
