<!-- Edits a value as YAML. A syntax error prevents the form's submission. -->
<script lang="ts">
  import type { HTMLTextareaAttributes } from 'svelte/elements';
  import type { YAMLError } from 'yaml';
  import { t } from '../../i18n/index.svelte';
  import YamlLibrary from './YamlLibrary.svelte';

  let { attributes, value, onchange }: { attributes: HTMLTextareaAttributes; value: unknown; onchange: (value: unknown) => void } =
    $props();

  // svelte-ignore state_referenced_locally
  const initialValue = $state.snapshot(value);
  let typedText = $state<string>();
  let failure = $state.raw<Partial<YAMLError>>();

  const position = $derived(failure?.linePos?.[0]);
  const cause = $derived(t().inputs.yamlCauses[failure?.code ?? ''] ?? t().inputs.yamlInvalid);
  const error = $derived(position ? t().inputs.yamlError(position.line, position.col, cause) : failure ? cause : '');

  function read(input: HTMLTextAreaElement, parse: (text: string) => unknown) {
    typedText = input.value;
    try {
      // The JSON round trip rejects circular aliases.
      onchange(JSON.parse(JSON.stringify(parse(typedText))) ?? undefined);
      failure = undefined;
    } catch (thrown) {
      failure = thrown as YAMLError;
    }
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
      {@attach (input) => input.setCustomValidity(error)}
      oninput={(event) => read(event.currentTarget, parse)}></textarea>
  {/snippet}
</YamlLibrary>
{#if error}
  <p role="alert">{error}</p>
  {#if position}<pre>{typedText?.split('\n')[position.line - 1]}</pre>{/if}
{/if}

<style>
  textarea {
    display: block;
    font: var(--small) / var(--line) var(--mono);
    resize: vertical;
  }
  p {
    color: var(--critical);
  }
</style>
