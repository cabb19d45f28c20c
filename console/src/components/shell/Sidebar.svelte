<!-- The menu: alerts and approvals first, then collapsible groups. -->
<script lang="ts">
  import { alerts } from '../../api/alerts.svelte';
  import { live } from '../../api/live.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { session } from '../../api/session.svelte';
  import { t, translate } from '../../i18n/index.svelte';
  import { OPEN_GROUPS, homeOf } from '../../model/navigation';
  import { withNames } from '../../model/scope';
  import { route } from '../../router.svelte';
  import Icon from '../ui/Icon.svelte';
  import Logo from './Logo.svelte';
  import { type MenuLink, menuGroups } from './menu';

  const isActive = ({ href }: MenuLink) => `${route.path}/`.startsWith(`${href}/`);

  const groups = $derived(menuGroups());
  const active = $derived(groups.flatMap(({ links }) => links).find(isActive));
  const openAtFirst = $derived(OPEN_GROUPS[homeOf(session.current?.roles ?? [])]);
  const counts = $derived<Record<string, number>>({
    alerts: alerts.actionable.length,
    operations: live.operations.filter(({ metadata, status }) => status.state === 'awaiting' && scopes.includes(metadata.scope)).length,
  });
  /** The user's choice for each group. */
  const expanded = $state<Record<string, boolean>>({});
  let menuOpen = $state(false);

  $effect(() => {
    document.title = [withNames(route.path).split('/').slice(2).at(-1), active?.label, 'Dujiang'].filter(Boolean).join(' · ');
    return () => (document.title = 'Dujiang');
  });
</script>

{#snippet item(link: MenuLink, isPinned: boolean)}
  <li>
    <a href={link.href} class={{ nested: !isPinned }} aria-current={isActive(link) ? 'page' : undefined} onclick={() => (menuOpen = false)}>
      {#if isPinned}<Icon name={link.name} />{/if}{link.label}
    </a>
    {#if isPinned && counts[link.name]}<span class="count small">{counts[link.name]}</span>{/if}
  </li>
{/snippet}

<aside>
  <div class="sidebar">
    <div class="bar">
      <a class="brand" href="/"><Logo /> Dujiang</a>
      <button class="menu" type="button" aria-expanded={menuOpen} onclick={() => (menuOpen = !menuOpen)}>{t().nav.menu}</button>
    </div>
    <nav aria-label={t().nav.menu} class={{ collapsed: !menuOpen }}>
      {#each groups as { name, links } (name)}
        {const isPinned = $derived(name === 'pinned')}
        {const open = $derived(isPinned || (expanded[name] ?? (openAtFirst.includes(name) || links.some(isActive))))}
        <div role="group" class={{ pinned: isPinned }} aria-label={isPinned ? undefined : translate(t().nav, name)}>
          {#if !isPinned}
            <button class="quiet toggle" type="button" aria-expanded={open} onclick={() => (expanded[name] = !open)}>
              <Icon {name} /><span>{translate(t().nav, name)}</span><Icon name="chevron" />
            </button>
          {/if}
          <ul hidden={!open}>
            {#each links as link (link.href)}{@render item(link, isPinned)}{/each}
          </ul>
        </div>
      {/each}
    </nav>
  </div>
</aside>

<style>
  /* The sidebar is dark in both themes. */
  aside {
    --surface: #0d2a33;
    --accent: #7fd0e2;
    --accent-strong: #ffffff;
    --accent-soft: #1a4654;
    background: var(--surface);
    color: #c9dade;
    color-scheme: dark;
  }
  .bar {
    display: flex;
    flex: none;
    align-items: center;
    justify-content: space-between;
    height: var(--top-bar);
    padding: 0 var(--s2);
  }
  a,
  .toggle {
    display: flex;
    gap: 10px;
    align-items: center;
    padding: 6px var(--s3);
    border: 0;
    border-radius: var(--radius);
    color: inherit;
    text-decoration: none;
  }
  .brand {
    color: var(--accent-strong);
    font-size: 17px;
    font-weight: 650;
  }
  nav {
    padding: var(--s2);
    overflow-y: auto;
    scrollbar-width: thin;
  }
  .pinned {
    margin-bottom: var(--s2);
    padding-bottom: var(--s2);
    border-bottom: 1px solid var(--accent-soft);
  }
  .nested {
    padding-block: 5px;
    padding-left: 38px;
  }
  .toggle {
    width: 100%;
    padding-right: var(--s1);
    text-align: left;
  }
  .toggle span {
    flex: 1;
  }
  .toggle[aria-expanded='true'] :global(svg:last-child) {
    transform: rotate(90deg);
  }
  nav a:is(:hover, [aria-current]) {
    background: var(--accent-soft);
    color: var(--accent-strong);
  }
  li {
    position: relative;
  }
  .count {
    position: absolute;
    top: 7px;
    right: var(--s2);
    padding: 0 6px;
    border-radius: 9px;
    background: #f2c161;
    color: var(--surface);
    font-weight: 600;
    pointer-events: none;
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
    .collapsed {
      display: none;
    }
  }
</style>
