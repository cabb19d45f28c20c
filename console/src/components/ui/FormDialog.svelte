<!-- A dialog that submits a form and shows its error or result. -->
<script lang="ts">
  import type { Snippet } from 'svelte';
  import { Mutation } from '../../api/request.svelte';
  import { serverText, t } from '../../i18n/index.svelte';
  import { withNames } from '../../model/scope';
  import Dialog from './Dialog.svelte';
  import ErrorMessage from './ErrorMessage.svelte';
  import Prose from './Prose.svelte';
  import StatusLabel from './StatusLabel.svelte';

  interface Props {
    title: string;
    /** The object of the action, which follows the title. */
    subject?: string;
    submitLabel?: string;
    cancelLabel?: string | undefined;
    /** Why the form cannot be submitted yet. */
    blocked?: string | false;
    /** The consequences of submitting. */
    effects?: string[] | undefined;
    /** Lets the caller share the request state with additional `buttons`. */
    mutation?: Mutation;
    onsubmit: () => Promise<unknown>;
    /** Performs a server-side dry run, which precedes each submission. Returns the server's warnings. */
    onvalidate?: (() => Promise<string[]>) | undefined;
    onclose: () => void;
    children?: Snippet;
    buttons?: Snippet;
    /** Replaces the form while `hasResult` is set. Without a result, a successful submission closes the dialog. */
    result?: Snippet;
    hasResult?: boolean;
  }

  let {
    title,
    subject,
    submitLabel,
    cancelLabel,
    blocked,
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
  /** `undefined` until the present input has passed a dry run. */
  let warnings = $state.raw<string[]>();

  function invalidate({ target }: Event) {
    if (!(target as Element).closest('footer')) warnings = undefined;
  }

  async function validate() {
    if (onvalidate && form?.reportValidity()) await mutation.run(async () => (warnings = await onvalidate()));
  }

  async function submit(event: SubmitEvent) {
    event.preventDefault();
    if (onvalidate && !warnings) {
      await validate();
      if ((warnings as string[] | undefined)?.length !== 0) return;
    }
    if ((await mutation.run(onsubmit)) && !hasResult) onclose();
  }
</script>

<Dialog title={withNames(subject ? t().actionOn(title, subject) : title)} {onclose}>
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
        {#if warnings?.length}
          <div role="status">
            <StatusLabel tone="warning">{t().forms.warnings}</StatusLabel>
            {#each warnings as warning, index (index)}<p><Prose text={serverText(warning)} /></p>{/each}
          </div>
        {:else if warnings && !mutation.busy && !mutation.problem}
          <p role="status"><StatusLabel tone="ok">{t().resources.valid}</StatusLabel></p>
        {/if}
        <div class="actions">
          {#if blocked}<span class="reason small muted">{blocked}</span>{/if}
          <button type="button" onclick={onclose}>{cancelLabel ?? t().cancel}</button>
          {@render buttons?.()}
          <!-- A busy button keeps the focus, so that Enter submits again after a warning. -->
          {#if onvalidate}<button type="button" disabled={!!blocked} aria-disabled={mutation.busy} onclick={validate}>{t().resources.validate}</button>{/if}
          <button class="primary" disabled={!!blocked} aria-disabled={mutation.busy}>{submitLabel ?? withNames(title)}</button>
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
  .reason {
    align-self: center;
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
