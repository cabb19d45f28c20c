<!-- Edits a map as rows of a key and a value. A duplicate key prevents the form's submission. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { t, translate } from '../../i18n/index.svelte';

  interface Props {
    value: Record<string, unknown>;
    /** The possible keys, if the schema limits them. */
    keys: string[] | undefined;
    /** Hides the values. A stored one is ciphertext that is bound to its key, and is sent back unless it is replaced. */
    masked: boolean;
    /** The value of a new row. */
    blank: unknown;
    /** The control of a value that is not text. */
    field: Snippet<[key: string, value: unknown, onchange: (value: unknown) => void]> | undefined;
    onchange: (value: Record<string, unknown>) => void;
  }

  interface Row {
    key: string;
    value: unknown;
    stored?: unknown;
  }

  let { value, keys, masked, blank, field, onchange }: Props = $props();

  const TEXT = { autocapitalize: 'none', autocomplete: 'off', spellcheck: false } as const;

  // svelte-ignore state_referenced_locally
  const rows = $state<Row[]>(Object.entries(value).map(([key, item]) => (masked ? { key, value: '', stored: item } : { key, value: item })));

  function publish() {
    const entries = $state.snapshot(rows).map((row) => [row.key, row.value === '' ? (row.stored ?? '') : row.value]);
    onchange(Object.fromEntries(entries));
  }

  function update(row: Row, change: Partial<Row>) {
    Object.assign(row, change);
    publish();
  }

  function remove(index: number) {
    rows.splice(index, 1);
    publish();
  }
</script>

{#each rows as row, index (row)}
  {const isDuplicate = $derived(rows.findIndex(({ key }) => key === row.key) < index)}
  <div class="row">
    {#if keys}
      <select required aria-label={t().forms.key(index + 1)} bind:value={() => row.key, (key) => update(row, { key })}>
        {#each keys.filter((key) => key === row.key || !rows.some((other) => other.key === key)) as key (key)}
          <option value={key}>{translate(t().values, key)}</option>
        {/each}
      </select>
    {:else}
      <input
        {...TEXT}
        required
        readonly={!!row.stored}
        aria-label={t().forms.key(index + 1)}
        placeholder={t().fields.key}
        bind:value={() => row.key, (key) => update(row, { key })}
        {@attach (input) => input.setCustomValidity(isDuplicate ? t().forms.duplicateKey : '')}
      />
    {/if}
    {#if field}
      {@render field(row.key, row.value, (next) => update(row, { value: next }))}
    {:else}
      <!-- A password input would drop the line breaks of a private key. -->
      <textarea
        {...TEXT}
        class={{ masked }}
        required={masked && !row.stored}
        rows={Math.min(8, String(row.value).split('\n').length)}
        aria-label={t().forms.valueOf(row.key || String(index + 1))}
        placeholder={row.stored ? t().forms.unchanged : t().fields.value}
        bind:value={() => String(row.value), (next) => update(row, { value: next })}></textarea>
    {/if}
    <button type="button" onclick={() => remove(index)}>{t().resources.remove}</button>
  </div>
{/each}
<p><button type="button" onclick={() => rows.push({ key: '', value: blank })}>{t().resources.add}</button></p>

<style>
  .row {
    display: grid;
    grid-template-columns: minmax(0, 2fr) minmax(0, 3fr) auto;
    gap: var(--s2);
    align-items: start;
  }
  .row,
  p {
    margin-top: var(--s2);
  }
  input[readonly] {
    background: var(--sunken);
  }
  textarea {
    resize: vertical;
  }
  .masked:not(:placeholder-shown) {
    color: transparent;
    caret-color: var(--foreground);
  }
  @supports (-webkit-text-security: disc) {
    .masked:not(:placeholder-shown) {
      color: inherit;
      -webkit-text-security: disc;
    }
  }
</style>
