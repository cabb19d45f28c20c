<!-- A row of labeled values with optional links. Missing values are omitted. -->
<script lang="ts">
  let { items }: { items: [label: string, value: string | number | null | undefined, href?: string][] } = $props();
</script>

<dl>
  {#each items.filter(([, value]) => value != null) as [label, value, href] (label)}
    <div>
      <dt class="small muted">{label}</dt>
      <dd>
        {#if href}<a {href}>{value}</a>{:else}{value}{/if}
      </dd>
    </div>
  {/each}
</dl>

<style>
  dl {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s3) var(--s6);
    margin: var(--s4) 0;
    overflow-wrap: anywhere;
  }
</style>
