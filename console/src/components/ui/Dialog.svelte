<!-- A modal dialog. -->
<script lang="ts">
  import { type Snippet, onMount } from 'svelte';

  let { title, wide = false, onclose, children }: { title: string; wide?: boolean; onclose: () => void; children: Snippet } = $props();

  const id = $props.id();
  let dialog: HTMLDialogElement;
  onMount(() => {
    const element = dialog;
    element.showModal();
    // Closing restores the focus; removing the element does not.
    return () => element.close();
  });
</script>

<dialog bind:this={dialog} class={{ wide }} aria-labelledby={id} {onclose}>
  <h2 {id}>{title}</h2>
  {@render children()}
</dialog>

<style>
  dialog {
    width: min(640px, calc(100vw - 2 * var(--s4)));
    max-height: calc(100dvh - 2 * var(--s4));
    padding: var(--s5);
    border: 1px solid var(--border);
    box-shadow: var(--shadow);
    border-radius: var(--radius);
    background: var(--surface);
    color: var(--foreground);
    text-align: left;
    white-space: normal;
    /* Keeps the focused field above a form's sticky footer. */
    scroll-padding-bottom: 180px;
  }

  .wide {
    width: min(1100px, calc(100vw - 2 * var(--s4)));
  }

  dialog::backdrop {
    background: rgb(8 20 24 / 45%);
  }

  h2 {
    margin-bottom: var(--s4);
  }

  dialog :global(.actions) {
    display: flex;
    flex-wrap: wrap;
    gap: var(--s2);
    justify-content: flex-end;
    margin-top: var(--s3);
  }

  dialog :global(fieldset) {
    min-width: 0;
    margin: 0;
    padding: 0;
    border: 0;
  }

  dialog :global(legend) {
    margin-bottom: var(--s2);
    padding: 0;
  }

  dialog :global(:is(label[for], label:has(> select, > textarea, > input:not([type='radio'], [type='checkbox'])))) {
    font-weight: 600;
  }

  dialog :global(:is(input, select, textarea)) {
    font-weight: 400;
  }

  dialog :global(details > :not(summary)) {
    margin-top: var(--s3);
  }

  dialog :global(summary) {
    color: var(--accent);
  }

  dialog :global(form) {
    display: grid;
    gap: var(--s3);
  }
</style>
