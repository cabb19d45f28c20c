-- The partitions that have got a new file since they were published or created. The publication's comment lists the files of that time.
--
-- PostgreSQL does not replicate the truncation of a partition (manual, "CREATE PUBLICATION", publish_via_partition_root). Truncating
-- its root, VACUUM FULL and CLUSTER leave the same trace.
SELECT c.oid::regclass FROM pg_publication AS p, pg_class AS c
WHERE pubname = '_transfer' AND relispartition AND relkind = 'r' AND relpersistence = 'p' AND relfilenode <> c.oid
    AND relfilenode <> ALL (obj_description(p.oid, 'pg_publication')::oid[])
