<!-- Toolbar buttons that create a resource in an environment. -->
<script lang="ts">
  import CreateButton from '../components/resources/CreateButton.svelte';
  import type { Resource } from '../model/resource';
  import { pathOf } from '../model/scope';

  let { resource }: { resource: Resource } = $props();
</script>

{#each ['machines', 'volumes', 'flowrules'] as plural (plural)}
  <CreateButton {plural} scope={pathOf(resource.metadata)} primary={plural === 'machines'} />
{/each}
