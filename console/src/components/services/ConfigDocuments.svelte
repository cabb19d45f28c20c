<!-- The documents of one configuration, which Nacos clients read, with buttons to change them. -->
<script lang="ts">
  import type { ComponentProps, Snippet } from 'svelte';
  import { isPermitted } from '../../api/permissions.svelte';
  import { t } from '../../i18n/index.svelte';
  import { SHARED_CONFIG } from '../../model/application';
  import ActionButton from '../ui/ActionButton.svelte';
  import Section from '../ui/Section.svelte';
  import Table from '../ui/Table.svelte';
  import DocumentDialog from './DocumentDialog.svelte';

  let { children, ...owner }: Pick<ComponentProps<typeof DocumentDialog>, 'config' | 'metadata' | 'onsaved'> & { children?: Snippet } = $props();

  const { fields, config: text } = $derived(t());
  const isShared = $derived(owner.metadata.name === SHARED_CONFIG);
  const title = $derived(isShared ? text.sharedDocuments : text.documents);
  const permission = $derived(isPermitted('resources.write', owner.metadata.scope, 'configs'));
</script>

<Section {title}>
  {#snippet aside()}
    <div class="toolbar">
      {@render children?.()}
      <ActionButton label={isShared ? text.addSharedDocument : text.addDocument} {permission}>
        {#snippet dialog(onclose)}<DocumentDialog {...owner} {onclose} />{/snippet}
      </ActionButton>
    </div>
  {/snippet}
  <p class="muted">{isShared ? text.sharedDocumentsNote : text.documentsNote}</p>
  <Table label={title} columns={[text.group, text.dataId, fields.actions]} items={Object.entries(owner.config?.spec.documents ?? {})} key={([key]) => key}>
    {#snippet row([key, content])}
      {const [group, dataId] = $derived(key.split('/'))}
      <td><code>{group}</code></td>
      <td class="document">
        <details translate="no">
          <summary><code>{dataId}</code></summary>
          <pre>{content}</pre>
        </details>
      </td>
      <td class="nowrap">
        <ActionButton label={text.editDocument} {permission}>
          {#snippet dialog(onclose)}<DocumentDialog {...owner} {key} {onclose} />{/snippet}
        </ActionButton>
        <ActionButton label={text.removeDocument} {permission}>
          {#snippet dialog(onclose)}<DocumentDialog {...owner} {key} removes {onclose} />{/snippet}
        </ActionButton>
      </td>
    {/snippet}
  </Table>
</Section>

<style>
  p {
    margin: calc(-1 * var(--s2)) 0 var(--s3);
  }
  td {
    vertical-align: baseline;
  }
  .document {
    width: 60%;
  }
  pre {
    overflow-wrap: anywhere;
    white-space: pre-wrap;
  }
</style>
