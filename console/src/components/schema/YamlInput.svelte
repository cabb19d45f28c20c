<!-- Edits a value as YAML. A syntax error prevents the form's submission. -->
<script lang="ts">
  import type { HTMLTextareaAttributes } from 'svelte/elements';
  import { parse, stringify } from 'yaml';

  let { attributes, value, onchange }: { attributes: HTMLTextareaAttributes; value: unknown; onchange: (value: unknown) => void } =
    $props();

  // svelte-ignore state_referenced_locally
  let text = $state(stringify(value, { aliasDuplicateObjects: false }) ?? '');
  let error = $state('');

  function oninput({ currentTarget }: { currentTarget: HTMLTextAreaElement }) {
    try {
      // The JSON round trip rejects circular aliases.
      onchange(JSON.parse(JSON.stringify(parse(currentTarget.value))) ?? undefined);
      error = '';
    } catch (cause) {
      error = (cause as Error).message;
    }
    currentTarget.setCustomValidity(error);
  }
</script>

<textarea
  {...attributes}
  rows={Math.min(24, text.split('\n').length)}
  placeholder="key: value"
  spellcheck="false"
  bind:value={text}
  {oninput}></textarea>
{#if error}<pre lang="en">{error}</pre>{/if}

<style>
  textarea {
    display: block;
    font: var(--small) / var(--line) var(--mono);
    resize: vertical;
  }
  pre {
    color: var(--critical);
  }
</style>
