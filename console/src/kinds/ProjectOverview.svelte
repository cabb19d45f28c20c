<!-- Overview tab of a project: its environments, workloads and costs. -->
<script lang="ts">
  import type { Project } from '../api/generated';
  import type { Resource } from '../model/resource';
  import ScopeDashboard from './ScopeDashboard.svelte';

  let { resource }: { resource: Resource } = $props();
</script>

<ScopeDashboard definition={resource as Project} />
