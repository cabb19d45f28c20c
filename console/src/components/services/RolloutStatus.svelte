<!-- The progress of an application's rollout, or the cause of its failure with the last log lines; and the faults of its instances. -->
<script lang="ts">
  import type { Application } from '../../api/generated';
  import { serverText, t } from '../../i18n/index.svelte';
  import { faultsOf, ROLLOUT_TONES, rolloutOf, singletonOf } from '../../model/application';
  import { formatTime } from '../../model/format';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { application }: { application: Application } = $props();

  const { state, cause, logs, since } = $derived(rolloutOf(application));
  const singleton = $derived(singletonOf(application));
</script>

<Section title={t().rollout.title}>
  {#snippet aside()}{#if since}<span class="muted">{formatTime(since)}</span>{/if}{/snippet}
  <p class="toolbar">
    <StatusLabel tone={ROLLOUT_TONES[state]}>{t().rollout.states[state]}</StatusLabel>
    <span><Prose text={serverText(cause)} /></span>
  </p>
  {#each faultsOf(application) as { type, reason } (type)}
    <p class="toolbar">
      <StatusLabel tone={type === 'Stable' ? 'critical' : 'warning'}>{t().rollout.faults[type]}</StatusLabel>
      <span><Prose text={serverText(reason)} /></span>
    </p>
  {/each}
  {#if singleton}
    <p class="toolbar">
      <StatusLabel tone={singleton.ready ? 'ok' : 'critical'}>{t().rollout.singleton} · {t().instances.states[singleton.ready ? 'ready' : 'unready']}</StatusLabel>
      <span>{singleton.host}</span>
      {#if singleton.reason}<span><Prose text={serverText(singleton.reason)} /></span>{/if}
    </p>
  {/if}
  {#if application.status.placement_error}
    <p class="toolbar">
      <StatusLabel tone="warning">{t().fields.placement_error}</StatusLabel>
      <span><Prose text={serverText(application.status.placement_error)} /></span>
    </p>
  {/if}
  {#if logs}<pre lang="en">{logs}</pre>{/if}
</Section>

<style>
  p {
    overflow-wrap: anywhere;
  }
  pre {
    margin: var(--s2) 0 0;
    padding: var(--s2) var(--s3);
    background: var(--sunken);
  }
</style>
