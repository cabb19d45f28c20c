<!-- Overview tab of a durable cache: its backups. -->
<script lang="ts">
  import type { Cache } from '../api/generated';
  import ServiceBackups from '../components/catalog/ServiceBackups.svelte';
  import type { Resource } from '../model/resource';

  let { resource }: { resource: Resource } = $props();
</script>

<ServiceBackups resource={resource as Cache} subject="cache" />
