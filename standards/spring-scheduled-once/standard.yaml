version: 2
level: must
enforcement: enforce
category: resilience
scope: ScheduledMethods
title:
  en: A scheduled method runs once, not once per instance
  zh: 定时方法只执行一次，而非每个实例各执行一次
rationale:
  en: With one instance in each of three data centers, a method that charges a fee charges it three times.
  zh: 三个数据中心各有一个实例时，扣费方法会扣费三次。
remedy:
  en: "Make the process a singleton, or take a lock with ShedLock's @SchedulerLock. If repeated runs do no harm, add `idempotent_timers: true` to dujiang.yaml instead."
  zh: "请把该进程设为单例，或用 ShedLock 的 @SchedulerLock 加锁。若重复执行没有害处，可改为在 dujiang.yaml 中添加 `idempotent_timers: true`。"
