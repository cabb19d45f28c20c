<!-- Toolbar buttons that restart, scale, roll back, drill or restore an application, run a command, and issue access tokens for an SDK application without an external identity provider. -->
<script lang="ts">
  import { live } from '../api/live.svelte';
  import { OperationStarter } from '../api/resources';
  import { scopes } from '../api/scopes.svelte';
  import AppTokenDialog from '../components/access/AppTokenDialog.svelte';
  import WorkflowButton from '../components/cloud/WorkflowButton.svelte';
  import RestoreApplicationDialog from '../components/databases/RestoreApplicationDialog.svelte';
  import RecoveryDrillDialog from '../components/delivery/RecoveryDrillDialog.svelte';
  import RollBackButton from '../components/delivery/RollBackButton.svelte';
  import EditButton from '../components/resources/EditButton.svelte';
  import ActionButton from '../components/ui/ActionButton.svelte';
  import FormDialog from '../components/ui/FormDialog.svelte';
  import { t } from '../i18n/index.svelte';
  import { isRestarting } from '../model/operation';
  import { pathTo } from '../model/routes';
  import { navigate } from '../router.svelte';

  let { name }: { name: string } = $props();

  const starter = new OperationStarter();
  let command = $state('');

  const application = $derived(live.applications[name]);
  const isRollingOut = $derived(!!application?.status.canary || isRestarting(live.operations, name));
  const isDevTest = $derived(scopes.zoneOf(application?.metadata.scope ?? '')?.metadata.name === 'dev-test');
  // The autoscaler would overwrite a fixed number of instances.
  const scalingFields = $derived([...(application?.spec.autoscale ? [] : ['instances']), ...(application?.spec.sdk ? [] : ['autoscale'])]);

  async function exec() {
    const operation = await starter.start('exec', { application: name, command: ['/bin/sh', '-c', command] });
    navigate(pathTo('operations', operation.metadata.name));
  }
</script>

{#if application && !application.spec.suspended}
  <WorkflowButton
    type="restart"
    params={{ application: name }}
    subject={application.metadata.name}
    permission="applications.restart"
    effects={application.spec.members ? t().catalog.effects.restart : undefined}
    blocked={isRollingOut && t().rollout.states.progressing}
  />
  {#if !application.spec.singleton && !application.spec.members}<EditButton label={t().forms.scale} plural="applications" resource={application} only={scalingFields} />{/if}
  {#if application.spec.release}<RollBackButton {application} />{/if}
  {#if application.spec.release && !application.spec.sdk && isDevTest}
    <ActionButton label={t().workflows['recovery-drill']} permission="applications.exec" blocked={isRollingOut && t().rollout.states.progressing}>
      {#snippet dialog(onclose)}<RecoveryDrillDialog application={name} {onclose} />{/snippet}
    </ActionButton>
  {/if}
  {#if !application.spec.sdk}
    <ActionButton label={t().workflows.exec} permission="applications.exec">
      {#snippet dialog(onclose)}
        <FormDialog title={t().workflows.exec} onsubmit={exec} {onclose}>
          <label>{t().fields.command} <input required autocapitalize="none" spellcheck="false" bind:value={command} /></label>
        </FormDialog>
      {/snippet}
    </ActionButton>
  {/if}
{/if}

{#if application?.spec.volume || application?.spec.bucket}
  <WorkflowButton type="backup-volume" params={{ application: name }} subject={application.metadata.name} permission="applications.backup" />
{/if}

{#if application?.spec.volume || application?.spec.bucket || live.units.some(({ spec }) => spec.application === name)}
  <ActionButton label={t().workflows['restore-application']} permission="databases.transfer">
    {#snippet dialog(onclose)}<RestoreApplicationDialog application={name} {onclose} />{/snippet}
  </ActionButton>
{/if}

{#if live.applications[name]?.spec.sdk && !live.applications[name].spec.auth}
  <ActionButton label={t().appToken.title} permission="app-tokens.issue">
    {#snippet dialog(onclose)}<AppTokenDialog {name} {onclose} />{/snippet}
  </ActionButton>
{/if}
