<!-- Selects the month or day in which to search, including the archive. `value` is empty until the text is complete. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';

  let { value = $bindable() }: { value: string } = $props();

  const PATTERN = '\\d{4}-\\d{2}(-\\d{2})?';

  function oninput({ currentTarget }: { currentTarget: HTMLInputElement }) {
    value = currentTarget.validity.valid ? currentTarget.value : '';
  }
</script>

<label>{t().archive.period} <input placeholder="2026-11" pattern={PATTERN} size="10" {oninput} /></label>
