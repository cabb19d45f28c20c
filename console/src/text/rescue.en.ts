/** Help for a unit, and whether it would be needed. */
export const rescue = {
  rescue: {
    ask: 'In trouble…',
    title: (unit: string) => `Help for ${unit}`,
    which: 'What shall be done?',
    allow: {
      what: 'Let it fail over again at once',
      will: (unit: string) => [
        `Failovers of ${unit} are counted anew. If its home does not answer, another one takes over by itself again.`,
        'What made it go to and fro is not mended by that: look first.',
      ],
      go: 'Let it fail over again',
    },
    force: {
      what: 'Promote a replica although payments may be missing there',
      will: (dc: string) => [
        'Somebody else reads what may be missing, and has to approve it.',
        `${dc} becomes the home. Payments that it lacks are lost until a replica comes back that has them; then they are listed.`,
      ],
      go: 'Ask for the promotion',
    },
    alone: {
      what: 'Let its last replica acknowledge alone',
      will: (home: string) => [
        'Somebody else has to approve it.',
        `${home} acknowledges payments that are nowhere else. If ${home} is lost then, so are they.`,
        'It ends by itself as soon as another replica streams.',
      ],
      go: 'Ask to go on alone',
    },
    refuses: 'The platform refuses what is not needed, and says why.',
    allowed: (unit: string) => `${unit} may fail over again.`,
  },
  rebuild: {
    open: 'Rebuild…',
    title: (unit: string, dc: string) => `Rebuild the standby of ${unit} in ${dc}`,
    steps: (home: string) => [
      'The standby stops. Files set aside by its previous rebuild are deleted.',
      `The primary in ${home} is copied while it continues to serve.`,
      'The old files are set aside, and the standby restarts from the copy.',
    ],
    confirm: 'Rebuild',
    progress: {
      copying: 'Step 1 of 2: copying the primary',
      catchingUp: 'Step 2 of 2: catching up',
      succeeded: 'The standby was rebuilt.',
      failed: 'The copy failed. The standby keeps its files.',
      cancelled: 'A move or failover cancelled the rebuild.',
    },
    cause: 'Cause',
    remedy: 'Remedy',
    quarantine: 'Files set aside',
  },
  replay: { lag: 'Replay lag', running: 'running', paused: 'paused', delayed: 'delayed' },
  examination: {
    ask: 'Try a takeover…',
    title: (unit: string) => `Could another data center take ${unit} over?`,
    will: (dc: string) => [
      `The replica in ${dc} is copied, and the copy becomes a home that takes a write. Nobody is led there.`,
      'Everybody whom a takeover needs there shows an identity.',
      'The copy is deleted. Customers notice nothing of it.',
    ],
    go: 'Try it',
    promoted: (time: string) => `The copy took a write ${time} after it was asked to`,
    refused: 'It was not tried',
    failed: 'It did not work',
    identities: 'Every identity holds',
    identity: (of: string) => `The identity of ${of} does not hold`,
  },
};

export type Rescue = typeof rescue;
