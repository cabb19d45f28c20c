<!-- Selects a duration in hours. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';

  let { label, hours = $bindable() }: { label: string; hours: number } = $props();
</script>

<label>
  {label}
  <select bind:value={hours}>
    {#each [1, 4, 24, 168] as value (value)}<option {value}>{t().duration(value * 3_600_000)}</option>{/each}
  </select>
</label>
