<!-- Lists, creates and revokes the tokens with which a host joins the platform. -->
<script lang="ts">
  import type { JoinToken, JoinTokenList } from '../../api/generated';
  import { apiPath, get, send } from '../../api/http';
  import { createJoinToken } from '../../api/join';
  import { live } from '../../api/live.svelte';
  import { Query } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import ActionButton from '../ui/ActionButton.svelte';
  import ConfirmButton from '../ui/ConfirmButton.svelte';
  import CopyField from '../ui/CopyField.svelte';
  import DurationSelect from '../ui/DurationSelect.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import Prose from '../ui/Prose.svelte';
  import Section from '../ui/Section.svelte';

  let { host }: { host: string } = $props();

  const POLL_MS = 5_000;

  const tokens = new Query<JoinToken[]>();
  const text = $derived(t().join);
  let hours = $state(1);
  let created = $state.raw<{ command: string; token: JoinToken } | null>(null);

  const fetchTokens = async () => (await get<JoinTokenList>('/v1/tokens')).items.filter((token) => token.host === host);
  const revoke = (id: string) => send('DELETE', apiPath('tokens', id)).then(() => tokens.load(fetchTokens));

  async function onsubmit() {
    created = await createJoinToken(host, hours);
    void tokens.load(fetchTokens);
  }

  $effect(() => tokens.poll(POLL_MS, fetchTokens));
</script>

<Section title={text.title}>
  {#snippet aside()}
    <div class="toolbar">
      <ActionButton label={text.create} permission="tokens.write">
        {#snippet dialog(close)}
          <FormDialog
            title={text.create}
            effects={text.effects(host)}
            hasResult={!!created}
            {onsubmit}
            onclose={() => {
              close();
              created = null;
            }}
          >
            <DurationSelect label={text.validity} bind:hours />
            {#snippet result()}
              <CopyField label={text.command} value={created?.command ?? ''} />
              <p class="more muted">{text.note}</p>
              {#if created?.token.pending_approval}<p>{t().approval.required}</p>{/if}
            {/snippet}
          </FormDialog>
        {/snippet}
      </ActionButton>
    </div>
  {/snippet}
  <ul class="item-list">
    {#each tokens.value ?? [] as { id, created_by, created_at, expires_at, used, pending_approval, refusal } (id)}
      <li>
        <p><strong>{id}</strong> <span class="muted">{text.created(created_by, formatTime(created_at))}</span></p>
        {#if used}
          {text.used(formatTime(used.at))}
        {:else if Date.parse(expires_at) <= live.now}
          {text.expired}
        {:else}
          <div class="toolbar">
            {#if refusal}
              <span><Prose text={serverText(refusal)} /></span>
            {:else if pending_approval}
              <a href="/operations">{t().states.awaiting}</a>
            {:else}
              {t().tokens.expires(formatTime(expires_at))}
            {/if}
            <ConfirmButton label={t().tokens.revoke} subject={id} effects={[t().tokens.revokeEffect]} permission="tokens.write" onconfirm={() => revoke(id)} />
          </div>
        {/if}
      </li>
    {:else}
      {#if tokens.value}<li class="muted">{t().empty}</li>{/if}
    {/each}
  </ul>
  <ErrorMessage problem={tokens.problem} />
</Section>
