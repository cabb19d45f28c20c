<!-- Finds pages, and resources in all of the user's scopes. It follows the ARIA combobox pattern; the key `/` focuses it. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import { Query } from '../../api/request.svelte';
  import { searchResources } from '../../api/resources';
  import { scopes } from '../../api/scopes.svelte';
  import { t } from '../../i18n/index.svelte';
  import { pathTo } from '../../model/routes';
  import { idOf } from '../../model/scope';
  import { HISTORY_KINDS, rankMatches } from '../../model/search';
  import { navigate } from '../../router.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import Icon from '../ui/Icon.svelte';
  import { menuGroups, pageTitle } from './menu';

  const DEBOUNCE_MS = 150;
  const MAX_RESULTS = 12;

  const id = $props.id();
  const found = new Query<Awaited<ReturnType<typeof searchResources>>>();
  let input: HTMLInputElement;
  let text = $state('');
  let isFocused = $state(false);
  let cursor = $state(0);

  const query = $derived(text.trim().toLowerCase());
  const isOpen = $derived(isFocused && query !== '');
  const pages = $derived(
    menuGroups()
      .flatMap(({ links }) => links)
      .filter(({ name, label }) => name.startsWith(query) || label.toLowerCase().includes(query))
      .map(({ href, label }) => ({ href, label, scope: '', type: t().shell.page })),
  );
  const resources = $derived(
    rankMatches(found.value?.items ?? [], query, scopes.selected).flatMap(({ kind, metadata }) => {
      const plural = discovery.find(kind)?.plural;
      return plural ? { href: pathTo(plural, idOf(metadata)), label: metadata.name, scope: metadata.scope, type: pageTitle(plural) } : [];
    }),
  );
  const results = $derived([...pages, ...resources].slice(0, MAX_RESULTS));

  $effect(() => {
    if (!query) return;
    const timer = setTimeout(() => {
      const plurals = discovery.readableKinds.map(({ plural }) => plural).filter((plural) => !HISTORY_KINDS.includes(plural));
      void found.load(() => searchResources(plurals, query));
    }, DEBOUNCE_MS);

    return () => {
      clearTimeout(timer);
      found.reset();
    };
  });

  function open(href: string) {
    text = '';
    navigate(href);
  }

  function onkeydown(event: KeyboardEvent) {
    // An input method uses the same keys to choose characters.
    if (event.isComposing) return;
    if (event.key === 'Escape') text = '';
    if (!isOpen || results.length === 0) return;

    const step = { ArrowDown: 1, ArrowUp: -1 }[event.key];
    if (step) {
      event.preventDefault();
      cursor = (cursor + step + results.length) % results.length;
    } else if (event.key === 'Enter' && results[cursor]) {
      open(results[cursor]!.href);
    }
  }

  function focusOnSlash(event: KeyboardEvent) {
    if (event.key !== '/' || (event.target as Element).closest('input, select, textarea, dialog, [role=textbox], [contenteditable]')) return;
    // The PromQL editor is in a shadow tree.
    if (event.composedPath()[0] !== event.target) return;
    event.preventDefault();
    input.focus();
  }
</script>

<svelte:document onkeydown={focusOnSlash} />

<div role="search">
  <Icon name="search" />
  <input
    role="combobox"
    aria-label={t().shell.search}
    aria-autocomplete="list"
    aria-controls={id}
    aria-expanded={isOpen && results.length > 0}
    aria-activedescendant={isOpen && results[cursor] ? `${id}-${cursor}` : undefined}
    placeholder={t().shell.searchHint}
    autocomplete="off"
    autocapitalize="none"
    spellcheck="false"
    bind:this={input}
    bind:value={text}
    bind:focused={isFocused}
    oninput={() => (cursor = 0)}
    {onkeydown}
  />
  {#if isOpen}
    <div class="popup">
      <ul {id} role="listbox" aria-label={t().shell.search} hidden={results.length === 0}>
        {#each results as { href, label, scope, type }, index (href)}
          <!-- svelte-ignore a11y_click_events_have_key_events: the input keeps the focus and handles the keys -->
          <li id="{id}-{index}" role="option" aria-selected={index === cursor} onmousedown={(event) => event.preventDefault()} onclick={() => open(href)}>
            <strong>{label}</strong> <span class="scope muted">{scope}</span> <span class="tag">{type}</span>
          </li>
        {/each}
      </ul>
      <ErrorMessage problem={found.problem} />
      <div role="status" class="muted">
        {#if !found.value}
          {#if !found.problem}<p>{t().loading}</p>{/if}
        {:else if results.length === 0}
          <p>{t().shell.noMatches}</p>
        {:else if pages.length + resources.length > MAX_RESULTS}
          <p>{t().shell.moreMatches}</p>
        {/if}
      </div>
    </div>
  {/if}
</div>

<style>
  [role='search'] {
    position: relative;
    flex: 1 190px;
    max-width: 420px;
  }
  [role='search'] > :global(svg) {
    position: absolute;
    top: 9px;
    left: 10px;
    color: var(--muted);
  }
  input[role] {
    padding-left: 32px;
    background: var(--background);
  }
  .popup {
    width: max(100%, 340px);
  }
  li,
  p {
    display: flex;
    gap: var(--s2);
    align-items: baseline;
    padding: 6px var(--s2);
    border-radius: var(--radius);
    overflow-wrap: anywhere;
  }
  li:is(:hover, [aria-selected='true']) {
    background: var(--accent-soft);
    cursor: pointer;
  }
  .scope {
    flex: 1;
  }
</style>
