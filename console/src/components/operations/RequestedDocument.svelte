<!-- The document that an `apply` operation writes once it is approved. -->
<script lang="ts">
  import { stringify } from 'yaml';
  import type { Operation } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';

  let { operation }: { operation: Operation } = $props();
</script>

{#if operation.spec.type === 'apply'}
  <div>
    <h3>{t().cloud.document}</h3>
    <pre>{stringify(operation.spec.params['document'])}</pre>
  </div>
{/if}
