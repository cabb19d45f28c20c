<!-- A titled section of a page. -->
<script lang="ts">
  import type { Snippet } from 'svelte';

  interface Props {
    title: string;
    /** Makes the title a link. */
    href?: string;
    /** Content beside the title. */
    aside?: Snippet;
    children: Snippet;
  }

  let { title, href, aside, children }: Props = $props();
</script>

<section class="card">
  <div>
    <h2>
      {#if href}<a {href}>{title}</a>{:else}{title}{/if}
    </h2>
    {@render aside?.()}
  </div>
  {@render children()}
</section>

<style>
  section {
    margin-top: var(--s4);
  }

  div :global(a:not(:hover)) {
    text-decoration: none;
  }

  div {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2) var(--s4);
    align-items: baseline;
    justify-content: space-between;
    margin-bottom: var(--s3);
  }
</style>
