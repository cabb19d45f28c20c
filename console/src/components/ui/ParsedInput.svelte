<!-- A text input for a value that has several spellings. It keeps the user's spelling, and a wrong text prevents the form's submission. -->
<script lang="ts" generics="Value">
  import type { HTMLInputAttributes } from 'svelte/elements';

  interface Props extends Omit<HTMLInputAttributes, 'value'> {
    /** `undefined` while the text is empty or unreadable. */
    value: Value | null | undefined;
    read: (text: string) => Value | undefined;
    format: (value: Value) => string;
    /** Says what to type instead, or returns false if the value is acceptable. An unreadable text has no value. */
    objection: (value: Value | undefined) => string | false;
  }

  let { value = $bindable(), read, format, objection, ...attributes }: Props = $props();

  let typed = $state<string>();
  /** A text that is still being typed is not called wrong yet. */
  let isTyping = $state(false);

  // Once the program sets another value, the typed text is out of date.
  const own = $derived(typed !== undefined && read(typed) === (value ?? undefined) ? typed : undefined);
  const error = $derived((own?.trim() && objection(read(own))) || '');

  function type(text: string) {
    [typed, isTyping] = [text, true];
    value = read(text);
  }
</script>

<input
  autocomplete="off"
  spellcheck="false"
  {...attributes}
  aria-invalid={attributes['aria-invalid'] || (!!error && !isTyping)}
  onblur={() => (isTyping = false)}
  oninvalid={() => (isTyping = false)}
  bind:value={() => own ?? (value == null ? '' : format(value)), type}
  {@attach (input) => input.setCustomValidity(error || (own && attributes.required && !own.trim() && objection(undefined)) || '')}
/>
{#if error && !isTyping}<span class="small" role="alert">{error}</span>{/if}

<style>
  span {
    display: block;
    color: var(--critical);
    font-weight: 400;
  }
</style>
