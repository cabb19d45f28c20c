class Fees {
    @Scheduled(cron = "0 0 1 * * *")
    @SchedulerLock(name = "fees")
    void charge() {}
}
