<!-- Selects the month or day in which to search, including the archive. `value` is empty until the text is complete. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
  import { readPeriod } from '../../model/typed';
  import ParsedInput from './ParsedInput.svelte';

  let { value = $bindable() }: { value: string } = $props();
</script>

<label>
  {t().archive.period}
  <ParsedInput
    placeholder="2026-11"
    size={10}
    read={readPeriod}
    format={String}
    objection={(period) => !period && t().inputs.period}
    bind:value={() => value || undefined, (period) => (value = period ?? '')}
  />
</label>
