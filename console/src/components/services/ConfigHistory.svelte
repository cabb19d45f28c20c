<!-- The versions of an application's configuration, with their changed keys and a rollback button. -->
<script lang="ts">
  import { discovery } from '../../api/discovery.svelte';
  import type { Config } from '../../api/generated';
  import { apiPath, getOptional } from '../../api/http';
  import { Query } from '../../api/request.svelte';
  import { putResource } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { changedKeys } from '../../model/application';
  import { formatTime } from '../../model/format';
  import { changedFields, toDraft } from '../../model/resource';
  import { pathTo, resultPath } from '../../model/routes';
  import { withNames } from '../../model/scope';
  import { navigate } from '../../router.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import ErrorMessage from '../ui/ErrorMessage.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';

  let { name }: { name: string } = $props();

  type Values = Config['spec']['values'];

  const POLL_MS = 5_000;
  const query = new Query<{ config: Config | null }>();
  const config = $derived(query.value?.config);
  const allowed = $derived(discovery.can('resources.read', 'configs'));
  const { fields, config: text } = $derived(t());
  const columns = $derived([fields.version, fields.at, fields.changed_by, text.changedKeys, fields.actions]);
  const fetchConfig = async () => ({ config: await getOptional<Config>(apiPath('configs', name)) });

  $effect(() => (allowed ? query.poll(POLL_MS, fetchConfig) : undefined));

  const effects = (from: Values, to: Values) =>
    changedFields(from, to).map(({ path, before, after }) => `${path}: ${before ?? '–'} → ${after ?? '–'}`);

  async function rollBack(current: Config, values: Values) {
    const saved = await putResource('configs', { ...toDraft(current), spec: { values } }, current, false);
    if (saved.kind === 'Operation') navigate(resultPath('configs', saved));
    else await query.load(fetchConfig);
  }
</script>

{#if allowed}
  <Section title={text.history}>
    {#snippet aside()}{#if config}<a href="{pathTo('configs', name)}?tab=details">{t().resources.tabs.details}</a>{/if}{/snippet}
    <ErrorMessage problem={query.problem} />
    {#if config}
      {@const { history } = config.status}
      <Table label={text.history} {columns} items={history} key={({ version }) => String(version)}>
        {#snippet row({ version, at, by, values })}
          <th>{version}</th>
          <td class="nowrap">{formatTime(at)}</td>
          <td>{by}</td>
          <td><code>{changedKeys(history, version)?.join(', ') || '–'}</code></td>
          <td>
            {#if version === history[0]?.version}
              {text.current}
            {:else}
              <ActionButton label={text.rollBack} permission={discovery.can('resources.write', 'configs')}>
                {#snippet dialog(onclose)}
                  <FormDialog
                    title={text.rollBackTo(version)}
                    effects={effects(config.spec.values, values)}
                    onsubmit={() => rollBack(config, values)}
                    {onclose}
                  />
                {/snippet}
              </ActionButton>
            {/if}
          </td>
        {/snippet}
      </Table>
    {:else if query.value}
      <p class="empty">{text.none} <code>dujiang config set {withNames(name)} KEY=VALUE</code></p>
    {/if}
  </Section>
{/if}
