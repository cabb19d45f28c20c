/** English messages of the controllers page. */
export const messages = {
  controllers: {
    controller: 'Controller',
    result: 'Result',
    queued: 'Queued',
    running: 'Running',
    runs: 'Reconciliations',
    errors: 'Errors',
    lastRun: 'Last run',
    ok: 'OK',
    notRun: 'Not run',
    failures: 'Failing objects',
    object: 'Object',
    lastAttempt: 'Last attempt',
    error: 'Error',
    failing: (count: number) => `${count} failing`,
  },
};
