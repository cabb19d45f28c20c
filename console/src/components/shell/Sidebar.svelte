<!-- Grouped navigation, filtered by permission. Discovered kinds and application reports appear automatically. -->
<script lang="ts">
  import { alerts } from '../../api/alerts.svelte';
  import { discovery } from '../../api/discovery.svelte';
  import { live } from '../../api/live.svelte';
  import { session } from '../../api/session.svelte';
  import { localize, t, translate } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { administeredTenants, withNames } from '../../model/scope';
  import { route } from '../../router.svelte';
  import AccountDialog from '../access/AccountDialog.svelte';
  import Logo from './Logo.svelte';
  import Preferences from './Preferences.svelte';

  /** Built-in pages by group, each with the permission that it needs. */
  const PAGES = {
    workloads: { applications: 'status.read', units: 'status.read', databases: 'status.read', lineage: 'resources.read', backups: 'resources.read', migrationsets: 'resources.read', waves: 'resources.read' },
    services: { servicemap: 'metrics.read' },
    infrastructure: { datacenters: 'status.read', hosts: 'resources.read', backuprepositories: 'resources.read', objectstores: 'resources.read', settings: 'resources.read', operations: 'resources.read' },
    observability: { alerts: 'metrics.read', explore: 'metrics.read', controllers: 'controllers.read' },
    security: { users: 'users.read', keys: 'keys.read', audit: 'audit.read' },
  };

  const SERVICE_KINDS = ['apis', 'subscriptions', 'caches', 'buckets', 'configs', 'secrets'];

  /** The kinds of the collapsible groups. */
  const KINDS = {
    delivery: ['pipelines', 'releases', 'rollouts', 'freezewindows', 'pipelinesecrets', 'registries', 'packagemirrors'],
    architecture: ['standards', 'tenantstandards', 'waivers', 'advisorysets'],
    cloud: ['machines', 'volumes', 'snapshots', 'networks', 'flowrules', 'externalsystems', 'environments', 'projects', 'tenants', 'pools'],
    catalog: ['flavors', 'images', 'templates', 'zones', 'domains', 'tombstones'],
    billing: ['invoices', 'adjustments', 'pricelists'],
  };

  const link = (name: string) => ({ href: pathTo(name), label: translate(t().nav, name) });
  const permitted = (pages: Record<string, string>) =>
    Object.entries(pages).flatMap(([name, action]) => (session.can(action) ? link(name) : []));
  const isBuiltIn = (plural: string) =>
    Object.values(PAGES).some((pages) => plural in pages) || [SERVICE_KINDS, ...Object.values(KINDS)].flat().includes(plural);
  const readable = (plurals: string[]) => plurals.flatMap((plural) => (discovery.can('resources.read', plural) ? link(plural) : []));
  /** A page that presents the resources of one kind. */
  const view = (name: string, plural: string) => readable([plural]).map(() => link(name));

  const reports = $derived(
    Object.entries(live.applications).flatMap(([application, { spec }]) =>
      (spec.reports?.items ?? []).map(({ name, title }) => ({ href: pathTo('reports', application, name), label: localize(title) })),
    ),
  );
  const members = $derived(administeredTenants(session.current?.roles ?? []).length > 0 ? [link('members')] : []);
  const groups = $derived({
    '': session.isTenantUser
      ? [{ href: '/', label: t().nav.portal }, link('operations'), ...members]
      : [{ href: '/', label: t().nav.overview }, ...view('portal', 'tenants'), ...members],
    workloads: session.isTenantUser ? [...readable(['applications', 'units']), ...view('lineage', 'databases'), ...readable(['backups'])] : permitted(PAGES.workloads),
    services: [...(session.isTenantUser ? [] : permitted(PAGES.services)), ...readable(SERVICE_KINDS)],
    infrastructure: session.isTenantUser ? [] : [...permitted(PAGES.infrastructure), ...view('capacity', 'pools')],
    delivery: readable(KINDS.delivery),
    architecture: [...view('handbook', 'standards'), ...view('scorecards', 'waivers'), ...readable(KINDS.architecture)],
    cloud: readable(KINDS.cloud),
    catalog: readable(KINDS.catalog),
    billing: readable(KINDS.billing),
    other: readable(discovery.kinds.map(({ plural }) => plural).filter((plural) => !isBuiltIn(plural))),
    observability: permitted(PAGES.observability),
    reports: session.can('reports.read') ? reports : [],
    security: [...view('flows', 'flowrules'), ...permitted(PAGES.security)],
  });
  const active = $derived(
    Object.values(groups)
      .flat()
      .find(({ href }) => `${route.path}/`.startsWith(`${href}/`)),
  );
  const unsilenced = $derived(alerts.firing.filter(({ alert }) => !alerts.silenceOf(alert)));
  /** The user's choice for each collapsible group. */
  const expanded = $state<Record<string, boolean>>({});
  let menuOpen = $state(false);
  let accountOpen = $state(false);

  $effect(() => {
    document.title = [withNames(route.path).split('/').slice(2).at(-1), active?.label, 'Dujiang'].filter(Boolean).join(' · ');
    return () => (document.title = 'Dujiang');
  });
</script>

<header>
  <div class="sidebar" class:collapsed={!menuOpen}>
    <div class="bar">
      <a class="brand" href="/"><Logo /> Dujiang</a>
      <button class="menu" type="button" aria-expanded={menuOpen} onclick={() => (menuOpen = !menuOpen)}>{t().nav.menu}</button>
    </div>
    <nav aria-label={t().nav.menu}>
      {#each Object.entries(groups).filter(([, links]) => links.length > 0) as [group, links] (group)}
        {@const byDefault =
          !(group in KINDS) || (group === 'cloud' && session.isTenantUser) || links.some(({ href }) => href === active?.href)}
        {@const open = expanded[group] ?? byDefault}
        <div role="group" aria-label={translate(t().nav, group) || undefined}>
          {#if group in KINDS}
            <button class="quiet toggle small muted" type="button" aria-expanded={open} onclick={() => (expanded[group] = !open)}>
              {translate(t().nav, group)}
            </button>
          {:else if group}
            <p class="small muted" aria-hidden="true">{translate(t().nav, group)}</p>
          {/if}
          {#each open ? links : [] as { href, label } (href)}
            <a {href} aria-current={href === active?.href ? 'page' : undefined} onclick={() => (menuOpen = false)}>
              {label}
              {#if href === '/alerts' && unsilenced[0]}<span class="count {unsilenced[0].tone}">{unsilenced.length}</span>{/if}
            </a>
          {/each}
        </div>
      {/each}
    </nav>
    <div class="bar account">
      <button class="quiet" type="button" onclick={() => (accountOpen = true)}>{session.user}</button>
      <Preferences />
    </div>
  </div>
</header>
{#if accountOpen}<AccountDialog onclose={() => (accountOpen = false)} />{/if}

<style>
  header {
    background: var(--surface);
    box-shadow: 0 0 0 1px var(--border);
  }
  .bar {
    display: flex;
    flex-wrap: wrap;
    align-items: center;
    justify-content: space-between;
    padding: var(--s2);
  }
  .account {
    border-top: 1px solid var(--border);
  }
  a {
    display: flex;
    gap: var(--s2);
    align-items: center;
    padding: 5px var(--s3);
    border-radius: var(--radius);
    color: var(--foreground);
    text-decoration: none;
  }
  .brand {
    font-size: var(--large);
    font-weight: 650;
  }
  nav {
    flex: 1;
    padding: var(--s2);
    overflow-y: auto;
  }
  p,
  .toggle {
    padding: var(--s3) var(--s3) var(--s1);
    font-weight: 600;
  }
  .toggle {
    display: flex;
    align-items: center;
    justify-content: space-between;
    width: 100%;
    border: 0;
  }
  .toggle::after {
    width: 6px;
    height: 6px;
    border: solid;
    border-width: 0 1.5px 1.5px 0;
    content: '';
    transform: rotate(-45deg);
  }
  .toggle[aria-expanded='true']::after {
    transform: rotate(45deg);
  }
  nav a:is(:hover, [aria-current]) {
    background: var(--accent-soft);
    color: var(--accent-strong);
  }
  .count {
    padding: 0 6px;
    border-radius: 9px;
    background: var(--warning);
    color: var(--surface);
    font-weight: 600;
  }
  .count.critical {
    background: var(--critical);
  }
  @media (width >= 900px) {
    .sidebar {
      position: sticky;
      top: 0;
      display: flex;
      flex-direction: column;
      height: 100vh;
    }
    .menu {
      display: none;
    }
  }
  @media (width < 900px) {
    .collapsed :is(nav, .account) {
      display: none;
    }
  }
</style>
