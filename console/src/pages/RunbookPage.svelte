<!-- Displays an alert's runbook. -->
<script lang="ts">
  import Loading from '../components/ui/Loading.svelte';
  import { language, t } from '../i18n/index.svelte';
  import { loadRunbooks } from '../runbooks';

  let { name }: { name: string } = $props();
</script>

{#await loadRunbooks()}
  <Loading />
{:then { runbooks }}
  {const text = $derived(runbooks[language.current].get(name))}
  {#if text}
    <!-- The HTML is generated at build time and contains no user input. -->
    <article>{@html text}</article>
  {:else}
    <h1>{name}</h1>
    <p class="empty">{t().notFound} <a href="/alerts">{t().nav.alerts}</a></p>
  {/if}
{:catch}
  <p class="empty">{t().connection.loadFailed}</p>
  <button type="button" onclick={() => location.reload()}>{t().connection.reload}</button>
{/await}

<style>
  article {
    max-width: 720px;
    font-size: var(--large);
  }

  article :global(p),
  article :global(li) {
    margin-top: var(--s3);
  }

  article :global(ol) {
    padding-left: 1.6em;
    list-style: decimal;
  }

  article :global(ul) {
    padding-left: 1.2em;
    list-style: disc;
  }

  article :global(h2) {
    margin-top: var(--s5);
  }

  /* Without a fixed layout, a long command in a cell makes the page wider than a phone. */
  article :global(table) {
    width: 100%;
    table-layout: fixed;
  }

  article :global(th),
  article :global(td),
  article :global(:not(pre) > code) {
    white-space: normal;
    overflow-wrap: anywhere;
  }

  article :global(pre) {
    margin-top: var(--s3);
    padding: var(--s3);
    overflow-x: auto;
    background: var(--sunken);
  }
</style>
