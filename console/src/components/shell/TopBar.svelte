<!-- The scope selector, the search, the mark of a demonstration, and the user's account. -->
<script lang="ts">
  import { live } from '../../api/live.svelte';
  import { scopes } from '../../api/scopes.svelte';
  import { session } from '../../api/session.svelte';
  import { t } from '../../i18n/index.svelte';
  import { navigate, route, withQuery } from '../../router.svelte';
  import AccountDialog from '../access/AccountDialog.svelte';
  import Preferences from './Preferences.svelte';
  import SearchBox from './SearchBox.svelte';

  let accountOpen = $state(false);

  // A link can select a scope.
  $effect(() => {
    const linked = route.query.get('scope');
    if (linked && scopes.paths.includes(linked) && linked !== scopes.selected) scopes.select(linked);
  });

  /** Leaves the page of a single resource, which would look as if it belonged to the new scope. */
  function select(path: string) {
    const isList = route.path.lastIndexOf('/') === 0;
    navigate(isList ? withQuery({ scope: '' }) : '/');
    scopes.select(path);
  }
</script>

<header>
  {#if scopes.paths.length > 0}
    <select aria-label={t().shell.scope} class={{ narrowed: scopes.selected }} bind:value={() => scopes.selected, select}>
      <option value="">{t().shell[session.isTenantUser ? 'allScopes' : 'wholePlatform']}</option>
      {#each scopes.paths as path (path)}
        <option value={path} translate="no">{[path, scopes.displayName(path)].filter(Boolean).join(' · ')}</option>
      {/each}
    </select>
  {/if}
  <SearchBox />
  {#if live.status?.demonstration}<strong title={t().shell.demonstrationHint}>{t().shell.demonstration}</strong>{/if}
  <div>
    <Preferences />
    <button class="quiet account" type="button" onclick={() => (accountOpen = true)}>
      <span aria-hidden="true">{session.user[0]}</span>{session.user}
    </button>
  </div>
</header>
{#if accountOpen}<AccountDialog onclose={() => (accountOpen = false)} />{/if}

<style>
  header {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2) var(--s3);
    align-items: center;
    min-height: var(--top-bar);
    padding: var(--s2) var(--s3);
    border-bottom: 1px solid var(--border);
    background: var(--surface);
  }
  select {
    width: min(230px, 40%);
    text-overflow: ellipsis;
  }
  .narrowed {
    border-color: var(--accent);
    background: var(--accent-soft);
  }
  strong {
    padding: 2px var(--s3);
    border: 1px solid;
    border-radius: 12px;
    background: var(--warning-soft);
    color: var(--warning);
    font-size: var(--small);
  }
  div {
    display: flex;
    align-items: center;
    margin-left: auto;
  }
  .account {
    display: flex;
    gap: var(--s2);
    align-items: center;
    padding-block: 2px;
  }
  span {
    width: 26px;
    border-radius: 50%;
    background: var(--accent);
    color: var(--on-accent);
    line-height: 26px;
    text-transform: uppercase;
  }
  @media (width >= 900px) {
    header {
      padding-left: var(--s5);
    }
  }
</style>
