<!-- Whether a user can sign in. -->
<script lang="ts">
  import type { User } from '../../api/generated';
  import { t } from '../../i18n/index.svelte';
  import { formatTime } from '../../model/format';
  import type { Tone } from '../../model/unit';
  import StatusLabel from '../ui/StatusLabel.svelte';

  let { user }: { user: User } = $props();

  function statusOf(user: User): [Tone, string] {
    if (user.disabled) return ['critical', t().users.disabled];
    if (user.locked_until) return ['warning', t().users.locked(formatTime(user.locked_until))];
    if (user.must_change_password) return ['warning', t().users.mustChangePassword];
    return ['ok', t().users[user.service ? 'service' : user.second_factor ? 'activeWithTotp' : 'active']];
  }

  const [tone, text] = $derived(statusOf(user));
</script>

<StatusLabel {tone}>{text}</StatusLabel>
