<!-- Toolbar button of a project: create an environment. -->
<script lang="ts">
  import CreateButton from '../components/resources/CreateButton.svelte';
  import type { Resource } from '../model/resource';
  import { pathOf } from '../model/scope';

  let { resource }: { resource: Resource } = $props();
</script>

<CreateButton primary plural="environments" scope={pathOf(resource.metadata)} />
