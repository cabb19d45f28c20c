stage: production
recovery_drills:
  - { report: recovery-drill-orders-019b5f3a7c2e41d0, data_center: chengdu-1, checked_writes: 73 }
