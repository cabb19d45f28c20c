//! Request limits that both store implementations enforce.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::{Error, Result, Txn, Write};

/// The maximum length of a key in the control store, in bytes.
pub const KEY_BYTES_MAX: usize = 512;
/// The maximum size of one value in the control store, in bytes. For comparison, an operation with many events is about
/// 10 KiB.
pub const VALUE_BYTES_MAX: usize = 512 * 1024;
/// Maximum size of a transaction's keys and values. etcd rejects encoded requests over 1.5 MiB.
pub const TXN_BYTES_MAX: usize = 1024 * 1024;
/// Maximum checks, and maximum writes, per transaction: etcd's default `max-txn-ops`.
pub const TXN_OPS_MAX: usize = 128;
/// Disk quota. etcd enforces it; for redb it is only an alert threshold.
pub const STORE_BYTES_MAX: u64 = dujiang_api::resource::STORE_BYTES_MAX;
/// The shortest lease. This is etcd's own minimum: 1.5 times its default election timeout of one second, rounded up to
/// whole seconds.
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(2);
/// The longest time to live that can be requested for a lease in the control store: one day.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(24 * 60 * 60);

/// Checks that a key is not empty, contains no zero byte, and is within the length limit.
pub(crate) fn check_key(key: &str) -> Result<()> {
    if key.is_empty() {
        return Err(Error::Invalid {
            detail: "a key is empty".to_owned(),
        });
    }

    if key.contains('\0') {
        return Err(Error::Invalid {
            detail: "a key contains a zero byte".to_owned(),
        });
    }

    at_most("the key size in bytes", key.len(), KEY_BYTES_MAX)
}

/// Checks that a key prefix for a listing or a watch has no zero byte, and is within the length limit of keys. Unlike a
/// key, a prefix may be empty.
pub(crate) fn check_prefix(prefix: &str) -> Result<()> {
    if prefix.is_empty() {
        Ok(())
    } else {
        check_key(prefix)
    }
}

/// Checks a transaction before it is sent to the store. Fails if it exceeds a limit on size or on the number of
/// operations, has an invalid key, writes a key twice, or uses two leases.
pub(crate) fn check_txn(txn: &Txn) -> Result<()> {
    at_most("the number of checks", txn.checks.len(), TXN_OPS_MAX)?;
    at_most("the number of writes", txn.writes.len(), TXN_OPS_MAX)?;

    let mut bytes = 0;
    for check in &txn.checks {
        check_key(&check.key)?;
        bytes += check.key.len();
    }

    let mut written = BTreeSet::new();
    for write in &txn.writes {
        check_key(write.key())?;
        if !written.insert(write.key()) {
            return Err(Error::Invalid {
                detail: format!("{:?} is written twice in one transaction", write.key()),
            });
        }

        bytes += write.key().len();
        if let Write::Put {
            lease: Some(lease), ..
        } = write
            && Some(*lease) != txn.lease()
        {
            return Err(Error::Invalid {
                detail: "a transaction binds keys to two leases".to_owned(),
            });
        }

        if let Write::Put { value, .. } | Write::Raise { value, .. } = write {
            at_most("the value size in bytes", value.len(), VALUE_BYTES_MAX)?;
            bytes += value.len();
        }
    }

    at_most("the transaction size in bytes", bytes, TXN_BYTES_MAX)
}

/// Converts a requested lease lifetime to the whole seconds that the store grants: rounded up, and at least two. Fails
/// if `ttl` exceeds one day.
pub(crate) fn lease_ttl_seconds(ttl: Duration) -> Result<u32> {
    if ttl > LEASE_TTL_MAX {
        return Err(Error::Invalid {
            detail: format!("the maximum lease TTL is {} s", LEASE_TTL_MAX.as_secs()),
        });
    }

    let seconds = ttl.max(LEASE_TTL_MIN).as_millis().div_ceil(1000);
    u32::try_from(seconds).map_err(|_| Error::Invalid {
        detail: "the time to live of a lease is too long".to_owned(),
    })
}

fn at_most(detail: &str, size: usize, max: usize) -> Result<()> {
    if size <= max {
        Ok(())
    } else {
        Err(Error::TooLarge {
            quantity: detail.to_owned(),
            size,
            max,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_lease_ttl_up() {
        let seconds = |ms| lease_ttl_seconds(Duration::from_millis(ms)).unwrap();
        assert_eq!(
            [seconds(0), seconds(2000), seconds(2001), seconds(5999)],
            [2, 2, 3, 6]
        );
        assert!(lease_ttl_seconds(LEASE_TTL_MAX + Duration::from_millis(1)).is_err());
    }

    #[test]
    fn enforces_transaction_limits() {
        assert!(check_txn(&Txn::new().put("a", "1").delete("b")).is_ok());
        assert!(matches!(
            check_txn(&Txn::new().put("a", "1").delete("a")),
            Err(Error::Invalid { .. })
        ));
        assert!(matches!(
            check_txn(&Txn::new().put("", "1")),
            Err(Error::Invalid { .. })
        ));

        let many =
            (0..=TXN_OPS_MAX).fold(Txn::new(), |txn, index| txn.put(format!("k{index}"), "1"));
        assert!(matches!(check_txn(&many), Err(Error::TooLarge { .. })));

        let value = vec![0_u8; VALUE_BYTES_MAX];
        assert!(check_txn(&Txn::new().put("a", value.clone())).is_ok());

        let heavy = Txn::new()
            .put("a", value.clone())
            .put("b", value.clone())
            .put("c", "1");
        assert!(matches!(check_txn(&heavy), Err(Error::TooLarge { .. })));
        assert!(matches!(
            check_txn(&Txn::new().put("k".repeat(KEY_BYTES_MAX + 1), "1")),
            Err(Error::TooLarge { .. })
        ));
    }
}
