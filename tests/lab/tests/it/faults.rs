//! A sample of the fault matrix; `make chaos` runs all of it.

use dujiang_lab::case::{Activity, Devices, Testbed};
use dujiang_lab::fault::Fault;

use crate::lab;

/// Network faults and freezes; the end-to-end tests cover crashes.
const CASES: [(Fault, Activity); 8] = [
    (Fault::Isolate, Activity::Load),
    (Fault::DropOutbound, Activity::Load),
    (Fault::CutControl, Activity::Load),
    (Fault::Loss, Activity::Load),
    (Fault::FreezePostgres, Activity::Load),
    (Fault::CutLink, Activity::Failover),
    (Fault::StallAgent(4), Activity::Load),
    (Fault::StallControl(4), Activity::Load),
];

#[test]
#[ignore = "full: needs network namespaces and takes minutes"]
fn matrix_sample_passes() {
    lab("faults::matrix_sample_passes", |lab| async move {
        let mut testbed = Testbed::set_up(&lab, Devices::default(), 1).await.unwrap();
        for (fault, phase) in CASES {
            let result = testbed.run(fault, phase).await.unwrap();
            println!("{fault}, {phase}: {result:?}");
            assert!(
                result.failures.is_empty() && result.not_injected.is_none(),
                "{fault}, {phase}: {result:#?}"
            );
            assert!(result.acknowledged > 50, "{fault}, {phase}: {result:#?}");
            assert!(result.transactions > 20, "{fault}, {phase}: {result:#?}");
        }
    });
}
