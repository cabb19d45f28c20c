class Fees {
    @Scheduled(cron = "0 0 1 * * *")
    void charge() {}
}
