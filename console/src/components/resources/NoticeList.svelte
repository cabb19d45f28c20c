<!-- Warnings derived from the platform status, with links to the affected resources. -->
<script lang="ts">
  import { serverText, t } from '../../i18n/index.svelte';
  import type { Notice } from '../../model/notices';
  import { pathTo } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { notices }: { notices: Notice[] } = $props();

  function href({ subject }: Notice): string | null {
    if ('unit' in subject) return pathTo('units', subject.unit);
    if ('units' in subject) return subject.units.length === 1 ? pathTo('units', subject.units[0]!) : '/units';
    return subject.name === 'approval' ? '/operations' : null;
  }
</script>

{#if notices.length > 0}
  <ul aria-label={t().overview.warnings}>
    {#each notices as notice (JSON.stringify(notice.subject))}
      {@const to = href(notice)}
      {@const text = withNames(t().notice(notice.subject))}
      <li>
        <StatusLabel tone={notice.tone}>
          {#if to}<a href={to}>{text}</a>{:else}{text}{/if}
        </StatusLabel>
        {#if notice.detail}<span class="muted">{serverText(notice.detail)}</span>{/if}
      </li>
    {/each}
  </ul>
{/if}

<style>
  ul {
    margin-bottom: var(--s5);
    border-top: 1px solid var(--border);
  }

  li {
    display: flex;
    flex-wrap: wrap;
    gap: 0 var(--s3);
    padding: 6px 0;
    border-bottom: 1px solid var(--border);
  }

  a {
    color: inherit;
  }
</style>
