/** Chinese messages of the controllers page. */
export const messages = {
  controllers: {
    controller: '控制器',
    result: '结果',
    queued: '排队中',
    running: '运行中',
    runs: '调谐次数',
    errors: '失败次数',
    lastRun: '最近运行',
    ok: '正常',
    notRun: '尚未运行',
    failures: '调谐失败的对象',
    object: '对象',
    lastAttempt: '最近尝试',
    error: '错误',
    failing: (count: number) => `${count} 个对象失败`,
  },
};
