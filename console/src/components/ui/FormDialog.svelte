<!-- A dialog that submits a form and shows its error or result. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { Mutation } from '../../api/request.svelte';
  import { t } from '../../i18n/index.svelte';
  import { withNames } from '../../model/scope';
  import Dialog from './Dialog.svelte';
  import ErrorMessage from './ErrorMessage.svelte';
  import StatusLabel from './StatusLabel.svelte';

  interface Props {
    title: string;
    submitLabel?: string;
    disabled?: boolean;
    /** The consequences of submitting. */
    effects?: string[] | undefined;
    /** Lets the caller share the request state with additional `buttons`. */
    mutation?: Mutation;
    onsubmit: () => Promise<unknown>;
    /** Performs a server-side dry run. */
    onvalidate?: () => Promise<unknown>;
    onclose: () => void;
    children?: Snippet;
    buttons?: Snippet;
    /** Replaces the form while `hasResult` is set. Without a result, a successful submission closes the dialog. */
    result?: Snippet;
    hasResult?: boolean;
  }

  let {
    title,
    submitLabel,
    disabled,
    effects,
    mutation = new Mutation(),
    onsubmit,
    onvalidate,
    onclose,
    children,
    buttons,
    result,
    hasResult,
  }: Props = $props();

  let form = $state<HTMLFormElement>();
  let valid = $state(false);
  const invalidate = () => (valid = false);

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    if ((await mutation.run(onsubmit)) && !hasResult) onclose();
  }

  async function validate() {
    if (onvalidate && form?.reportValidity()) valid = await mutation.run(onvalidate);
  }
</script>

<Dialog title={withNames(title)} {onclose}>
  {#if hasResult}
    <div role="status">{@render result?.()}</div>
    <div class="actions"><button type="button" class="primary" onclick={onclose}>{t().close}</button></div>
  {:else}
    <!-- The form only observes the clicks of its own buttons, which a keyboard also causes. -->
    <!-- svelte-ignore a11y_click_events_have_key_events, a11y_no_noninteractive_element_interactions -->
    <form bind:this={form} onsubmit={submit} oninput={invalidate} onclickcapture={invalidate}>
      {@render children?.()}
      <footer>
        {#if effects?.length}
          <div>
            <h3>{t().operations.effects}</h3>
            <ol>
              {#each effects as effect (effect)}<li>{withNames(effect)}</li>{/each}
            </ol>
          </div>
        {/if}
        <ErrorMessage problem={mutation.problem} />
        {#if valid}<p role="status"><StatusLabel tone="ok">{t().resources.valid}</StatusLabel></p>{/if}
        <div class="actions">
          <button type="button" onclick={onclose}>{t().cancel}</button>
          {@render buttons?.()}
          {#if onvalidate}<button type="button" disabled={mutation.busy || disabled} onclick={validate}>
              {t().resources.validate}
            </button>{/if}
          <button class="primary" disabled={mutation.busy || disabled}>{submitLabel ?? withNames(title)}</button>
        </div>
      </footer>
    </form>
  {/if}
</Dialog>

<style>
  ol {
    padding-left: 1.6em;
    list-style: decimal;
  }
  /* Keeps the consequences, errors and buttons in view on a long form. */
  footer {
    max-height: 60vh;
    overflow-y: auto;
    border-top: 1px solid var(--border);
    position: sticky;
    bottom: calc(-1 * var(--s5));
    margin-bottom: calc(-1 * var(--s5));
    padding: var(--s2) var(--s1) var(--s4);
    background: var(--surface);
  }
</style>
