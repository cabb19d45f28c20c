<!-- Overview tab of a configuration: its documents and its history. -->
<script lang="ts">
  import type { Config } from '../api/generated';
  import ConfigDocuments from '../components/services/ConfigDocuments.svelte';
  import ConfigHistory from '../components/services/ConfigHistory.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();

  const config = $derived(resource as Config);
  // The resource's page polls, and so shows a change by itself.
  const onsaved = () => Promise.resolve();
</script>

<ConfigDocuments {config} metadata={{ name: config.metadata.name, scope: config.metadata.scope ?? '' }} {onsaved} />
<ConfigHistory {config} {onsaved} />
