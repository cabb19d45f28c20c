version: 1
level: must
enforcement: enforce
category: resilience
scope: Scheduler
title:
  en: A scheduler runs once, not once per instance
  zh: 调度器只运行一份，而非每个实例各运行一份
rationale:
  en: With one instance in each of three data centers, Celery beat sends each task three times.
  zh: 三个数据中心各有一个实例时，Celery beat 会把每个任务发送三次。
remedy:
  en: "Make the process a singleton. If the jobs take a lock, or repeated runs do no harm, add `idempotent_timers: true` to dujiang.yaml instead. Quartz takes a lock with `org.quartz.jobStore.isClustered=true`, and Celery with RedBeat."
  zh: "请把该进程设为单例。若任务自己加锁，或重复执行没有害处，可改为在 dujiang.yaml 中添加 `idempotent_timers: true`。Quartz 设置 `org.quartz.jobStore.isClustered=true` 后会加锁，Celery 使用 RedBeat 时会加锁。"
