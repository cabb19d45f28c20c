<!-- The operations of an untrusted OpenAPI document, by path. Its content is rendered only as text. -->
<script lang="ts">
  import { t } from '../../i18n/index.svelte';
  import { OPERATIONS_MAX, listOperations } from '../../model/openapi';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { document }: { document: unknown } = $props();

  const { paths, truncated } = $derived(listOperations(document));
  const text = $derived(t().openapi);
  /** Only expanded operations are rendered in full. */
  const expanded = $state<Record<string, boolean>>({});
</script>

{#each paths as { path, operations } (path)}
  <div class="path">
    <h3><code>{path}</code></h3>
    {#each operations as { method, summary, description, deprecated, parameters, body, responses } (method)}
      {const key = $derived(`${method} ${path}`)}
      <details ontoggle={({ currentTarget }) => (expanded[key] = currentTarget.open)}>
        <summary>
          <code class="method">{method}</code>
          <span translate="no">{summary}</span>
          {#if deprecated}<StatusLabel tone="warning">{t().apis.deprecated}</StatusLabel>{/if}
        </summary>
        {#if expanded[key]}
          {#if description}<p class="description" translate="no">{description}</p>{/if}
          <dl>
            {#if parameters.length > 0}<dt>{text.parameters}</dt>{/if}
            {#each parameters as { name, location, type, required, description }, index (index)}
              {const traits = $derived([location, type, required && text.required].filter(Boolean))}
              <dd><code>{name}</code> <span class="muted">{traits.join(' · ')}</span> <span translate="no">{description}</span></dd>
            {/each}
            {#if body.length > 0}<dt>{text.body}</dt><dd><code>{body.join(', ')}</code></dd>{/if}
            {#if responses.length > 0}<dt>{text.responses}</dt>{/if}
            {#each responses as { status, description } (status)}<dd><code>{status}</code> <span translate="no">{description}</span></dd>{/each}
          </dl>
        {/if}
      </details>
    {/each}
  </div>
{:else}
  <p class="empty">{document ? text.empty : text.none}</p>
{/each}
{#if truncated}<p class="empty">{text.truncated(OPERATIONS_MAX)}</p>{/if}

<style>
  .path {
    padding: var(--s2) 0;
    border-top: 1px solid var(--border);
    overflow-wrap: anywhere;
  }
  summary {
    padding: var(--s1) 0;
  }
  .method {
    display: inline-block;
    width: 5em;
    color: var(--accent-strong);
    font-weight: 600;
  }
  .description {
    white-space: pre-line;
  }
  .description,
  dl {
    margin: 0 0 var(--s2) var(--s4);
  }
  dt {
    margin-top: var(--s2);
    font-weight: 600;
  }
</style>
