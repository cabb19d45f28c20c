-- dujiang: no-transaction
VACUUM FULL accounts;
