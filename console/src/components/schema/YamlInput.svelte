<!-- Edits a value as YAML. A syntax error prevents the form's submission. -->
<script lang="ts">
  import type { HTMLTextareaAttributes } from 'svelte/elements';
  import YamlLibrary from './YamlLibrary.svelte';

  let { attributes, value, onchange }: { attributes: HTMLTextareaAttributes; value: unknown; onchange: (value: unknown) => void } =
    $props();

  // svelte-ignore state_referenced_locally
  const initialValue = $state.snapshot(value);
  let typedText = $state<string>();
  let error = $state('');

  function read(input: HTMLTextAreaElement, parse: (text: string) => unknown) {
    typedText = input.value;
    try {
      // The JSON round trip rejects circular aliases.
      onchange(JSON.parse(JSON.stringify(parse(typedText))) ?? undefined);
      error = '';
    } catch (cause) {
      error = (cause as Error).message;
    }
    input.setCustomValidity(error);
  }
</script>

<YamlLibrary>
  {#snippet children({ parse, stringify })}
    {const text = $derived(typedText ?? stringify(initialValue, { aliasDuplicateObjects: false }) ?? '')}
    <textarea
      {...attributes}
      rows={Math.min(24, text.split('\n').length)}
      placeholder="key: value"
      spellcheck="false"
      value={text}
      oninput={(event) => read(event.currentTarget, parse)}></textarea>
  {/snippet}
</YamlLibrary>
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
