<!-- A horizontally scrollable table. With `key`, it renders only the rows near the viewport. -->
<script lang="ts" generics="Item">
  import type { Snippet } from 'svelte';
  import { t } from '../../i18n/index.svelte';

  interface Props {
    label: string;
    /** Headings. Numeric columns are right-aligned. */
    columns: (string | { numeric: string })[];
    /** `undefined` while they load. */
    items: Item[] | undefined;
    /** Enables virtual scrolling, which assumes rows of similar height. */
    key?: (item: Item) => string;
    row: Snippet<[Item]>;
    footer?: Item[];
  }

  let { label, columns, items: loaded, key, row, footer = [] }: Props = $props();

  /** More rows than fit on a screen. */
  const WINDOW = 80;
  /** The window moves in steps to limit rendering while scrolling. */
  const STEP = 10;

  let body: HTMLElement;
  let rowHeight = $state(0);
  let firstVisible = $state(0);

  const items = $derived(loaded ?? []);
  const first = $derived(Math.max(0, Math.min(firstVisible - STEP - (firstVisible % STEP), items.length - WINDOW)));
  const rendered = $derived(key ? items.slice(first, first + WINDOW) : items);
  const remaining = $derived(items.length - first - rendered.length);

  function measure() {
    const rows = body.querySelectorAll(':scope > [aria-rowindex]');
    const [from, to] = [rows[0], rows[rows.length - 1]].map((element) => element?.getBoundingClientRect());
    rowHeight = from && to ? (to.bottom - from.top) / rows.length : 0;
    onscroll();
  }

  function onscroll() {
    if (key && rowHeight > 0) firstVisible = Math.max(0, Math.floor(-body.getBoundingClientRect().top / rowHeight));
  }

  $effect(() => {
    if (rowHeight === 0 && remaining > 0) measure();
  });
</script>

<svelte:window {onscroll} onresize={measure} />

<!-- svelte-ignore a11y_no_noninteractive_tabindex: scrollable regions must be focusable -->
<div class="scroll card" tabindex="0" role="region" aria-label={label}>
  <table aria-rowcount={items.length + footer.length + 1}>
    <thead>
      <tr>
        {#each columns as column, index (index)}
          {#if typeof column === 'string'}<th>{column}</th>{:else}<th class="number">{column.numeric}</th>{/if}
        {/each}
      </tr>
    </thead>
    <tbody bind:this={body}>
      {#if first > 0}<tr aria-hidden="true" style:height="{first * rowHeight}px"></tr>{/if}
      {#each rendered as item, index (key?.(item) ?? index)}
        <tr aria-rowindex={first + index + 2}>{@render row(item)}</tr>
      {/each}
      {#if remaining > 0}<tr aria-hidden="true" style:height="{remaining * rowHeight}px"></tr>{/if}
    </tbody>
    <tfoot>
      {#each footer as item, index (index)}<tr>{@render row(item)}</tr>{/each}
    </tfoot>
  </table>
  {#if items.length === 0}<p class="empty">{loaded ? t().empty : t().loading}</p>{/if}
</div>

<style>
  .card {
    padding-block: var(--s3) var(--s1);
  }
  :global(:is(.card, dialog)) .card {
    padding: 0;
    border: 0;
    border-radius: 0;
  }
  tfoot {
    font-weight: 600;
  }
</style>
