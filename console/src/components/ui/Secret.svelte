<!-- Displays credentials that the server returns only once. -->
<script lang="ts">
  let { title, texts, note }: { title: string; texts: string[]; note: string } = $props();
</script>

<p>{title}</p>
<ul>
  {#each texts as text (text)}<li><code>{text}</code></li>{/each}
</ul>
<p class="muted">{note}</p>

<style>
  ul {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s1) var(--s4);
    margin: var(--s3) 0;
    padding: var(--s3);
    background: var(--sunken);
    font-size: var(--large);
  }

  code {
    font-size: inherit;
    overflow-wrap: anywhere;
    user-select: all;
  }
</style>
