<!-- Creates an Alertmanager silence for the alerts with the given labels. -->
<script lang="ts">
  import { alerts } from '../../api/alerts.svelte';
  import { t } from '../../i18n/index.svelte';
  import type { Labels } from '../../model/prometheus';
  import { formatValue } from '../../model/resource';
  import { withNames } from '../../model/scope';
  import DurationSelect from '../ui/DurationSelect.svelte';
  import FormDialog from '../ui/FormDialog.svelte';

  let { labels, onclose }: { labels: Labels; onclose: () => void } = $props();

  let hours = $state(4);
  let comment = $state('');
</script>

<FormDialog title={t().silences.create} onsubmit={() => alerts.silence(labels, hours * 3_600_000, comment)} {onclose}>
  <p>{t().silences.matchers} <code>{withNames(formatValue(labels))}</code></p>
  <DurationSelect label={t().fields.duration} bind:hours />
  <label>{t().fields.reason} <input required maxlength="200" bind:value={comment} /></label>
  <p class="muted">{t().silences.effect}</p>
</FormDialog>
