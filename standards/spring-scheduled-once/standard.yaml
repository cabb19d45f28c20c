version: 1
level: may
category: resilience
scope: ScheduledMethods
title:
  en: A scheduled method runs once, not once per instance
  zh: 定时方法只执行一次，而非每个实例各执行一次
rationale:
  en: With one instance in each of three data centers, a method that charges a fee charges it three times.
  zh: 三个数据中心各有一个实例时，扣费方法会扣费三次。
remedy:
  en: "If the method must run once, set `singleton: true` in dujiang.yaml, use a process with a `schedule`, or take a database lock with @SchedulerLock."
  zh: "若该方法只能执行一次，请在 dujiang.yaml 中设置 `singleton: true`，或改用带 `schedule` 的进程，或用 @SchedulerLock 获取数据库锁。"
