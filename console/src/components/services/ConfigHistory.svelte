<!-- The versions of an application's configuration, with their changed keys and a rollback button. -->
<script lang="ts">
  import type { Config } from '../../api/generated';
  import { isPermitted } from '../../api/permissions.svelte';
  import { putResource } from '../../api/resources';
  import { t } from '../../i18n/index.svelte';
  import { changedKeys } from '../../model/application';
  import { formatTime } from '../../model/format';
  import { describeChanges } from '../../model/forms';
  import { toDraft } from '../../model/resource';
  import { resultPath } from '../../model/routes';
  import { navigate } from '../../router.svelte';
  import ActionButton from '../ui/ActionButton.svelte';
  import FormDialog from '../ui/FormDialog.svelte';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';

  let { config, onsaved }: { config: Config; onsaved: () => Promise<void> } = $props();

  type Values = Config['spec']['values'];

  const { history } = $derived(config.status);
  const { fields, config: text } = $derived(t());
  const columns = $derived([fields.version, fields.at, fields.changed_by, text.changedKeys, fields.actions]);

  const effects = (values: Values, documents: Values) => [
    ...describeChanges(config.spec.values, values, {}).map(({ path, before, after }) => `${path}: ${before} → ${after}`),
    ...Object.keys({ ...config.spec.documents, ...documents })
      .filter((key) => config.spec.documents?.[key] !== documents[key])
      .map((key) => (key in documents ? text.restores(key) : text.removes(key))),
  ];

  async function rollBack(values: Values, documents: Values) {
    const saved = await putResource('configs', { ...toDraft(config), spec: { values, documents } }, config);
    if (saved.kind === 'Operation') navigate(resultPath('configs', saved));
    else await onsaved();
  }
</script>

<Section title={text.history}>
  <Table label={text.history} {columns} items={history} key={({ version }) => String(version)}>
    {#snippet row({ version, at, by, values, documents = {} })}
      <th>{version}</th>
      <td class="nowrap">{formatTime(at)}</td>
      <td>{by}</td>
      <td><code>{changedKeys(history, version)?.join(', ') || '–'}</code></td>
      <td>
        {#if version === history[0]?.version}
          {text.current}
        {:else}
          <ActionButton label={text.rollBack} permission={isPermitted('resources.write', config.metadata.scope, 'configs')}>
            {#snippet dialog(onclose)}
              <FormDialog title={text.rollBackTo(version)} effects={effects(values, documents)} onsubmit={() => rollBack(values, documents)} {onclose} />
            {/snippet}
          </ActionButton>
        {/if}
      </td>
    {/snippet}
  </Table>
</Section>
