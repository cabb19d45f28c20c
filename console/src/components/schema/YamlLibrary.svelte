<!-- Loads the YAML library when a page first shows YAML, because the library would add 30 kB to every first visit. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import type * as Yaml from 'yaml';
  import { t } from '../../i18n/index.svelte';
  import Loading from '../ui/Loading.svelte';

  let { children }: { children: Snippet<[typeof Yaml]> } = $props();
</script>

{#await import('yaml')}
  <Loading />
{:then yaml}
  {@render children(yaml)}
{:catch}
  <p class="empty">{t().connection.loadFailed}</p>
{/await}
